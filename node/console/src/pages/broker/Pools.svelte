<script lang="ts">
  import { api, ok, type Schemas } from '$lib/api';
  import { count, duration, percent, plural } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import Pager from '$lib/parts/Pager.svelte';
  import PartialDataWarning from '$lib/parts/PartialDataWarning.svelte';
  import { router } from '$lib/router.svelte';
  import { Button, Card, Empty, Loaded, Status } from '$lib/ui';
  import Pool from './Pool.svelte';

  const cursor = $derived(router.param('cursor') || undefined);
  const page = load(
    (signal) => ok(api.GET('/api/v1/shared-subscriptions', { params: { query: { cursor } }, signal })),
    { every: 5 },
  );
  let opened = $state<string>();

  function members({ connected_members, offline_members }: Schemas['SharedSubscription']): string {
    return `${count(connected_members)} connected${offline_members ? `, ${count(offline_members)} offline` : ''}`;
  }
</script>

<Loaded of={page}>
  {#snippet children({ items, next, missing_shards })}
    <PartialDataWarning shards={missing_shards} />
    <Card flush>
      {#if items.length === 0}
        <Empty
          title="No shared subscriptions{cursor || missing_shards?.length ? ' on this page' : ''}"
          command="mosquitto_sub -c -i worker-1 -q 1 -t '$share/workers/orders/#'"
        >
          Workers that subscribe with the same group name share its messages.
        </Empty>
      {:else}
        <table class="table">
          <thead>
            <tr>
              <th>Filter and members</th>
              <th class="num">Queued</th>
              <th class="num">Oldest</th>
              <th class="num wide-only">Full</th>
              <th class="num wide-only">Redelivered</th>
              <th class="num wide-only">Dropped</th>
              <th class="num wide-only">Rejected</th>
              <th class="num wide-only">Dead letters</th>
              <th><span class="sr-only">Actions</span></th>
            </tr>
          </thead>
          <tbody>
            {#each items as pool (pool.filter)}
              <tr>
                <td>
                  <pre><bdi dir="ltr">{pool.filter}</bdi></pre>
                  <Status tone={pool.connected_members > 0 ? 'ok' : 'warn'} label={members(pool)} />
                  {#if pool.queue?.dead_letters}<div class="dead-letters">
                      <Status tone="warn" label={plural(pool.queue.dead_letters, 'dead letter')} />
                    </div>{/if}
                </td>
                {#if pool.queue}
                  <td class="num">{count(pool.queue.messages)}</td>
                  <td class="num nowrap">
                    {pool.queue.messages > 0 ? duration(pool.queue.oldest_age_seconds * 1000) : '–'}
                  </td>
                  <td class="num wide-only">{percent(pool.queue.bytes, pool.queue.max_bytes)}</td>
                  <td class="num wide-only">{count(pool.queue.redelivered)}</td>
                  <td class="num wide-only">{count(pool.queue.dropped)}</td>
                  <td class="num wide-only">{count(pool.queue.rejected)}</td>
                  <td class="num wide-only">{count(pool.queue.dead_letters)}</td>
                {:else}
                  <td class="num muted" colspan="2">{missing_shards?.includes(pool.shard) ? 'unknown' : 'no queue'}</td>
                  <td class="wide-only" colspan="5"></td>
                {/if}
                <td class="num">
                  <Button small aria-label="Manage {pool.filter}" onclick={() => (opened = pool.filter)}>Manage</Button>
                </td>
              </tr>
            {/each}
          </tbody>
        </table>
      {/if}
      <Pager {next} />
    </Card>

    {const pool = $derived(items.find(({ filter }) => filter === opened))}
    {#if pool}
      <Pool {pool} onchange={() => page.reload()} onclose={() => (opened = undefined)} />
    {/if}
  {/snippet}
</Loaded>

<style>
  /* A wide table has a column for them. */
  @media (width > 760px) {
    .dead-letters {
      display: none;
    }
  }
</style>
