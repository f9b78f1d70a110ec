<script lang="ts">
  import EventList from '$lib/parts/EventList.svelte';
  import { router } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Button, Page } from '$lib/ui';
  import DeletePerson from './DeletePerson.svelte';

  const person = $derived(router.param('person'));
  let isDeleting = $state(false);
  let deletions = $state(0);
</script>

<Page title={person || 'Events'} crumbs={person ? [['Events', '/events']] : []}>
  {#snippet actions()}
    {#if person && session.may('events', 'delete')}
      <Button variant="danger" icon="trash" onclick={() => (isDeleting = true)}>Delete person…</Button>
    {/if}
  {/snippet}
  {#key deletions}<EventList />{/key}
</Page>

{#if isDeleting}<DeletePerson {person} ondeleted={() => deletions++} onclose={() => (isDeleting = false)} />{/if}
