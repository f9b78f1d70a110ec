<!-- @component A rollout's status on each device. If there are failures, the list is initially filtered to them. -->
<script lang="ts">
  import { api, ok } from '$lib/api';
  import { count, humanize } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import Pager from '$lib/parts/Pager.svelte';
  import { FAILURES, executionReason, executionTone, sum, type RolloutStatus } from '$lib/rollouts';
  import { link, router } from '$lib/router.svelte';
  import { Card, Loaded, Status, Time } from '$lib/ui';

  let { name, rollout }: { name: string; rollout: RolloutStatus } = $props();

  const counts = $derived(rollout.counts ?? {});
  const failures = $derived(sum(counts, FAILURES));
  const which = $derived(router.param('status') || (failures > 0 ? 'failures' : 'all'));
  const executions = load(
    (signal) => {
      const status = which === 'all' ? undefined : which === 'failures' ? FAILURES : [which];
      const query = { status, limit: 50, cursor: router.param('cursor') || undefined };
      return ok(api.GET('/api/v1/rollouts/{name}/executions', { params: { path: { name }, query }, signal }));
    },
    { on: ['catalog'], every: 5 },
  );
  const statuses = $derived(Object.keys(counts).filter((status) => (counts[status] ?? 0) > 0 || status === which));
</script>

<Card flush title="Devices">
  {#snippet actions()}
    <select
      aria-label="Status"
      value={which}
      onchange={(event) => router.set({ status: event.currentTarget.value, cursor: null })}
    >
      <option value="all">all</option>
      <option value="failures">failures ({count(failures)})</option>
      {#each statuses as status (status)}<option value={status}>
          {humanize(status)} ({count(counts[status] ?? 0)})
        </option>{/each}
    </select>
  {/snippet}
  <Loaded of={executions}>
    {#snippet children({ items, next })}
      {#if items.length === 0}
        <p class="muted">{next ? 'No devices on this page. The next page may have some.' : 'No matching devices.'}</p>
      {:else}
        <table class="table">
          <thead><tr><th>Device</th><th>Status</th><th>Reason</th><th class="wide-only">Changed</th></tr></thead>
          <tbody>
            {#each items as one (one.device)}
              <tr>
                <th scope="row">
                  <a class="truncate" title={one.device} href={link.device(one.device)}>{one.device}</a>
                </th>
                <td><Status tone={executionTone(one.status)} label={humanize(one.status)} /></td>
                <td class="reason"><bdi>{executionReason(one, rollout)}</bdi></td>
                <td class="muted wide-only"><Time at={one.updated_at} /></td>
              </tr>
            {/each}
          </tbody>
        </table>
      {/if}
      <Pager {next} />
    {/snippet}
  </Loaded>
</Card>

<style>
  .reason {
    overflow-wrap: anywhere;
  }
</style>
