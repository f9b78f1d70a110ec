<!-- @component The MQTT clients of all nodes, including disconnected ones with a persistent session. -->
<script lang="ts">
  import { request, type Schemas } from '$lib/api';
  import { partialCount } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import Filter from '$lib/parts/Filter.svelte';
  import PartialDataWarning from '$lib/parts/PartialDataWarning.svelte';
  import Pager from '$lib/parts/Pager.svelte';
  import { router } from '$lib/router.svelte';
  import { Card, Empty, Loaded, Status, Time } from '$lib/ui';
  import ClientLink from './ClientLink.svelte';

  /** The most empty pages to skip. The node applies a device scope after pagination, which can empty a page. */
  const SKIPPED_MAX = 10;

  const query = $derived({ prefix: router.param('prefix'), cursor: router.param('cursor'), limit: 50 });
  const page = load(
    async (signal) => {
      const read = (cursor: string) =>
        request<Schemas['Clients']>('GET', '/api/v1/clients', { query: { ...query, cursor }, signal });
      let found = await read(query.cursor);
      for (let skipped = 0; skipped < SKIPPED_MAX && found.items.length === 0 && found.next; skipped++)
        found = await read(found.next);
      return found;
    },
    { every: 5 },
  );
</script>

<PartialDataWarning shards={page.value?.missing_shards} />
<Card flush title="MQTT clients">
  {#snippet actions()}<Filter name="prefix" label="Client ID prefix" />{/snippet}
  <Loaded of={page}>
    {#snippet children({ items, next, missing_shards: missing })}
      {#if items.length > 0}
        <table class="table">
          <thead>
            <tr>
              <th>Client ID</th>
              <th class="wide-only">Kind</th>
              <th class="wide-only">Connection</th>
              <th class="wide-only">IP address</th>
              <th class="num">Subscriptions</th>
              <th class="num">Queued</th>
              <th class="num wide-only">In flight</th>
            </tr>
          </thead>
          <tbody>
            {#each items as client (client.id)}
              {const state = $derived(client.connected ? 'connected' : 'disconnected')}
              {const since = $derived(client.connected ? client.session.connected_at : client.disconnected_at)}
              <tr>
                <th scope="row">
                  <span class="name">
                    <Status bare tone={client.connected ? 'ok' : 'idle'} label={state} /><ClientLink id={client.id} />
                  </span>
                </th>
                <td class="muted wide-only">{client.kind}</td>
                <td class="nowrap wide-only">
                  {state}
                  {#if since}<span class="muted"><Time at={since} /></span>{/if}
                </td>
                <td class="mono wide-only">{client.session.ip ?? '–'}</td>
                <td class="num">{partialCount(client.subscriptions, missing)}</td>
                <td class="num">{partialCount(client.queued, missing)}</td>
                <td class="num wide-only">{partialCount(client.inflight, missing)}</td>
              </tr>
            {/each}
          </tbody>
        </table>
      {:else if missing?.length}
        <Empty title="Clients are unavailable" />
      {:else if next || query.cursor}
        <Empty title="No clients on this page">Clients outside your device scope are hidden.</Empty>
      {:else if query.prefix}
        <Empty title="No client ID has this prefix">The prefix is case-sensitive.</Empty>
      {:else}
        <Empty title="No clients">A client appears here while it is connected or has a persistent session.</Empty>
      {/if}
      <Pager {next} />
    {/snippet}
  </Loaded>
</Card>

<style>
  .name {
    display: flex;
    align-items: center;
    gap: 4px;
  }
</style>
