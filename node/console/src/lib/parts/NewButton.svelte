<script lang="ts">
  import { nounOf } from '../kinds';
  import { session } from '../session.svelte';
  import { Button } from '../ui';
  import NewResource from './NewResource.svelte';

  let { kinds }: { kinds: string } = $props();
  let isOpen = $state(false);
</script>

{#if session.may(kinds, 'write')}
  <Button small icon="plus" onclick={() => (isOpen = true)}>New {nounOf(kinds)}</Button>
{/if}
{#if isOpen}<NewResource {kinds} onclose={() => (isOpen = false)} />{/if}
