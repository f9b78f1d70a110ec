<script lang="ts">
  import { router } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Button, Page, Tabs } from '$lib/ui';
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
      { key: 'silences', label: 'Silences', area: 'silences' },
      { key: 'channels', label: 'Notifications', area: 'alerts' },
    ].filter((part) => session.may(part.area)),
  );
  const tab = $derived(parts.find((part) => part.key === router.param('tab'))?.key ?? '');
</script>

{#if id}
  {#key id}<Detail {id} />{/key}
{:else}
  <Page title="Alerts">
    {#snippet actions()}{#if session.may('alert-rules')}<Button href="/catalog/alert-rules">
          Rules
        </Button>{/if}{/snippet}
    <Tabs
      tabs={parts.map(({ key, label }) => ({ label, href: `/alerts${key && `?tab=${key}`}`, current: key === tab }))}
    />
    {#if tab === 'silences'}
      <Silences />
    {:else if tab === 'channels'}
      {#if session.may('channels')}<Channels />{/if}
      <Deliveries />
    {:else}
      <List state={tab === 'resolved' ? 'resolved' : 'open'} />
    {/if}
  </Page>
{/if}
