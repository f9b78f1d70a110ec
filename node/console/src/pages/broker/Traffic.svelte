<!-- @component Message rates and connections: the cluster's totals, and each node over time. -->
<script lang="ts">
  import { api, ok } from '$lib/api';
  import { load } from '$lib/load.svelte';
  import Stats from '$lib/parts/Stats.svelte';
  import Filter from '$lib/parts/Filter.svelte';
  import PartialDataWarning from '$lib/parts/PartialDataWarning.svelte';
  import { router } from '$lib/router.svelte';
  import { Loaded } from '$lib/ui';
  import { SAMPLES_PER_MINUTE, total, type Measure } from '../cluster/usage';
  import UsageChart from '../cluster/UsageChart.svelte';

  const CHARTS: { title: string; unit?: string; measure: Measure }[] = [
    { title: 'Messages received', unit: '/s', measure: (sample) => sample.received_per_second },
    { title: 'Messages sent', unit: '/s', measure: (sample) => sample.sent_per_second },
    { title: 'Messages dropped', unit: '/s', measure: (sample) => sample.dropped_per_second },
    { title: 'Connections', measure: (sample) => sample.connections },
  ];

  const minutes = $derived(router.param('range') === 'hour' ? 60 : 10);
  const loaded = load(
    (signal) => {
      const query = { limit: minutes * SAMPLES_PER_MINUTE };
      return ok(api.GET('/api/v1/cluster/usage', { params: { query }, signal }));
    },
    { every: 5 },
  );
</script>

<div class="row">
  <Filter name="range" label="Time range" options={{ '': 'Last 10 minutes', hour: 'Last hour' }} />
  <p class="muted">CPU, memory and disk are on the <a href="/cluster">Cluster</a> page.</p>
</div>
<Loaded of={loaded}>
  {#snippet children(usage)}
    <PartialDataWarning nodes={usage.missing_nodes} />
    <Stats
      stats={CHARTS.map(({ title, unit, measure }) => ({
        label: title,
        value: total(usage, measure),
        note: unit,
      }))}
    />
    <div class="grid">
      {#each CHARTS as chart (chart.title)}<UsageChart {...chart} {usage} {minutes} />{/each}
    </div>
  {/snippet}
</Loaded>
