<script lang="ts">
  import { api, ok } from '$lib/api';
  import { count } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import { Card, Empty, Loaded, Status } from '$lib/ui';
  import PartialDataWarning from '$lib/parts/PartialDataWarning.svelte';
  import ClientLink from './ClientLink.svelte';

  const slow = load((signal) => ok(api.GET('/api/v1/slow-consumers', { signal })), { every: 10 });
</script>

<Loaded of={slow}>
  {#snippet children({ items, missing_nodes })}
    <PartialDataWarning nodes={missing_nodes} />
    <Card flush>
      {#if items.length === 0}
        <Empty title="No slow consumers{missing_nodes?.length ? ' on the nodes that responded' : ''}">
          This page lists clients with queued messages, because they read too slowly or are disconnected.
        </Empty>
      {:else}
        <table class="table">
          <thead>
            <tr>
              <th>Client</th><th>Connection</th><th class="num">Queued</th><th class="num wide-only"> In flight </th><th
                class="num wide-only"
              >
                Node
              </th>
            </tr>
          </thead>
          <tbody>
            {#each items as one, index (index)}
              <tr>
                <td><ClientLink id={one.client} /></td>
                <td>
                  <Status tone={one.connected ? 'warn' : 'idle'} label={one.connected ? 'lagging' : 'disconnected'} />
                </td>
                <td class="num">{count(one.queued)}</td>
                <td class="num wide-only">{count(one.inflight)}</td>
                <td class="num wide-only">{one.node}</td>
              </tr>
            {/each}
          </tbody>
        </table>
      {/if}
    </Card>
  {/snippet}
</Loaded>
