<script lang="ts">
  import ResourceTable from '$lib/parts/ResourceTable.svelte';
  import { router } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Page, Tabs } from '$lib/ui';
  import Channels from './Channels.svelte';
  import Deliveries from './Deliveries.svelte';
  import Detail from './Detail.svelte';
  import List from './List.svelte';
  import Silences from './Silences.svelte';

  let { id }: { id?: string } = $props();
  const parts = $derived(
    [
      { key: '', label: 'Open', area: 'alerts' },
      { key: 'resolved', label: 'Resolved', area: 'alerts' },
      { key: 'rules', label: 'Rules', area: 'alert-rules' },
      { key: 'silences', label: 'Silences', area: 'silences' },
      { key: 'channels', label: 'Channels', area: session.may('channels') ? 'channels' : 'alerts' },
    ].filter((part) => session.may(part.area)),
  );
  const tab = $derived(parts.find((part) => part.key === router.param('tab'))?.key ?? parts[0]?.key);
</script>

{#if id}
  {#key id}<Detail {id} />{/key}
{:else}
  <Page title="Alerts">
    <Tabs
      tabs={parts.map(({ key, label }) => ({ label, href: `/alerts${key && `?tab=${key}`}`, current: key === tab }))}
    />
    {#if tab === 'silences'}
      <Silences />
    {:else if tab === 'rules'}
      <ResourceTable kinds="alert-rules" />
    {:else if tab === 'channels'}
      {#if session.may('channels')}<Channels />{/if}
      {#if session.may('alerts')}<Deliveries />{/if}
    {:else}
      <List state={tab === 'resolved' ? 'resolved' : 'open'} />
    {/if}
  </Page>
{/if}
