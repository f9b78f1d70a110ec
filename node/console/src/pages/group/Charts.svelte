<!-- @component The last hour of the first metrics that a query's devices report. -->
<script lang="ts">
  import { api, ok } from '$lib/api';
  import { count } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import PartialDataWarning from '$lib/parts/PartialDataWarning.svelte';
  import { Card, Loaded } from '$lib/ui';

  let { q }: { q: string } = $props();

  /** Each chart queries every node. */
  const CHARTS_MAX = 3;
  const FROM = '-1h';

  const metrics = load(
    async (signal) => {
      // The chart library loads separately, to keep the first load of the page small.
      const [listing, { default: Metric }] = await Promise.all([
        ok(api.GET('/api/v1/history/metrics', { params: { query: { q, from: FROM } }, signal })),
        import('../telemetry/Metric.svelte'),
      ]);
      return { ...listing, Metric };
    },
    { every: 30 },
  );
  const metricCount = $derived(metrics.value?.items.length ?? 0);
</script>

<Card title="Last hour">
  {#snippet actions()}
    {#if metricCount > CHARTS_MAX}<a href="/telemetry?q={encodeURIComponent(q)}">
        All {count(metricCount)} metrics
      </a>{/if}
  {/snippet}
  <Loaded of={metrics}>
    {#snippet children({ items, missing_nodes, Metric })}
      <div class="charts">
        {#each items.slice(0, CHARTS_MAX) as { name, unit } (name)}
          <div class="stack tight">
            <bdi class="truncate">{name}</bdi>
            <Metric metric={name} unit={unit ?? undefined} {q} from={FROM} height={130} />
          </div>
        {:else}
          {#if missing_nodes?.length}<PartialDataWarning nodes={missing_nodes} />
          {:else}<p class="muted">These devices sent no telemetry.</p>{/if}
        {/each}
      </div>
    {/snippet}
  </Loaded>
</Card>

<style>
  .charts {
    display: grid;
    grid-template-columns: repeat(auto-fit, minmax(min(100%, 300px), 1fr));
    gap: 14px 24px;
  }
</style>
