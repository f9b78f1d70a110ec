<!-- @component Chart of the number of offline devices over the last six hours. -->
<script lang="ts">
  import { api, ok } from '$lib/api';
  import { clock } from '$lib/clock.svelte';
  import { count } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import { Card, Loaded } from '$lib/ui';
  import PartialDataWarning from './PartialDataWarning.svelte';

  /** `offline` is the current count, because the last point of the history can be minutes old. */
  let { query = '', offline }: { query?: string; offline: number } = $props();

  const outages = load(
    (signal) => {
      const asked = { from: '-6h', step: '3m', q: query || undefined };
      return ok(api.GET('/api/v1/history/outages', { params: { query: asked }, signal }));
    },
    { every: 60 },
  );
  // Without a node's history, its devices appear to have had their current state for the whole period.
  const isIncomplete = $derived(Boolean(outages.value?.missing_nodes?.length || outages.value?.lost_nodes?.length));
  const points = $derived([...(outages.value?.points ?? []), { at: 'now', offline }]);
  const peak = $derived(Math.max(0, ...points.map((point) => point.offline)));
</script>

<Card title="Offline, last 6 hours">
  {#snippet actions()}{#if peak > 0 && !isIncomplete}<span class="muted">peak {count(peak)}</span>{/if}{/snippet}
  <Loaded of={outages}>
    {#if !isIncomplete}<div
        class="columns"
        role="img"
        aria-label="At most {count(peak)} devices were offline in the last 6 hours"
      >
        {#each points as { at, offline } (at)}
          <span title="{clock.format(at)}: {count(offline)}">
            <i class={{ none: offline === 0 }} style:height="{(100 * offline) / (peak || 1)}%"></i>
          </span>
        {/each}
      </div>
      <div class="axis muted" aria-hidden="true"><span>6 h ago</span><span>3 h ago</span><span>now</span></div>{/if}
    <PartialDataWarning nodes={outages.value?.missing_nodes} lost={outages.value?.lost_nodes} />
  </Loaded>
</Card>

<style>
  .columns {
    display: flex;
    gap: 1px;
    height: 56px;
  }

  .columns span {
    display: flex;
    flex: 1;
    align-items: end;
  }

  i {
    width: 100%;
    min-height: 2px;
    border-radius: 1px;
    background: var(--bad-fill);
  }

  .none {
    background: var(--border);
  }

  .axis {
    display: flex;
    justify-content: space-between;
    margin: 4px 0 0;
    font-size: 0.75rem;
  }
</style>
