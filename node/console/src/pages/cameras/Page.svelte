<script lang="ts">
  import { router } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Page, Tabs } from '$lib/ui';
  import List from './List.svelte';
  import Wall from './Wall.svelte';

  const parts = $derived(
    [
      { key: '', label: 'Events', area: 'events' },
      { key: 'cameras', label: 'Cameras', area: 'devices' },
    ].filter((part) => session.may(part.area)),
  );
  const tab = $derived((parts.find((part) => part.key === router.param('tab')) ?? parts[0])?.key ?? '');
</script>

<Page title="Cameras">
  <Tabs
    tabs={parts.map(({ key, label }) => ({ label, href: `/cameras${key && `?tab=${key}`}`, current: key === tab }))}
  />
  {#if tab === 'cameras'}<List />{:else}<Wall />{/if}
</Page>
