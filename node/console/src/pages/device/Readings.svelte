<!-- @component The device's latest values, a chart of one metric, and its last heartbeat. -->
<script lang="ts">
  import { api, ok, request, type Schemas } from '$lib/api';
  import { plural } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import { router } from '$lib/router.svelte';
  import { Button, Card, Command, Loaded, Time } from '$lib/ui';
  import Metric from '../telemetry/Metric.svelte';
  import { withUnit } from '../telemetry/series';

  interface Latest {
    value?: number;
    at?: string;
  }

  let { id, device }: { id: string; device: Schemas['Device'] } = $props();
  const heartbeat = $derived(device.heartbeat);
  const SHOWN_MAX = 12;

  const readHistory = (signal: AbortSignal) =>
    ok(api.GET('/api/v1/devices/{id}/history/metrics', { params: { path: { id } }, signal }));
  const recorded = load(readHistory, { on: ['catalog'], every: 60 });
  const unitOf = (metric: string) => recorded.value?.items.find(({ name }) => name === metric)?.unit ?? undefined;

  const latest = load(
    async (signal): Promise<[string, Latest][]> => {
      const path = `/api/v1/devices/${encodeURIComponent(id)}`;
      const { metrics } = await request<Schemas['LatestValues']>('GET', `${path}/metrics`, { signal });
      if (Object.keys(metrics).length > 0) return Object.entries(metrics);
      // Latest values are kept only in the shard owner's memory, so fall back to the history.
      const { items, missing_nodes } = await readHistory(signal);
      if (items.length === 0 && missing_nodes?.length)
        throw new Error(`The telemetry is unknown: ${plural(missing_nodes.length, 'node')} did not respond.`);
      return items.map(({ name }) => [name, {}]);
    },
    { every: 5 },
  );
  const metric = $derived(router.param('metric') || (latest.value?.[0]?.[0] ?? ''));
  const lastDigestAt = $derived(
    latest.value
      ?.flatMap(([, { at }]) => at ?? [])
      .sort()
      .at(-1),
  );
  /** The chart's range includes the last report, and is shorter for a new device. */
  const from = $derived.by(() => {
    const hoursSince = (at: string | null | undefined) => (at ? (Date.now() - Date.parse(at)) / 3_600_000 : Infinity);
    if (hoursSince(device.created_at) < 0.2) return '-15m';
    return hoursSince(lastDigestAt) > 20 ? '-7d' : hoursSince(lastDigestAt) > 0.5 ? '-24h' : '-1h';
  });
</script>

<Card title="Latest telemetry">
  {#snippet actions()}
    {#if lastDigestAt}<span class="muted"><Time at={lastDigestAt} /></span>{/if}
    {#if metric}<Button small icon="chart" href="/telemetry?device={encodeURIComponent(id)}">All charts</Button>{/if}
  {/snippet}
  <div class="stack">
    <Loaded of={latest}>
      {#snippet children(values)}
        {#if values.length > 0}
          <div class="values">
            {#each values.slice(0, SHOWN_MAX) as [name, { value }] (name)}
              <button aria-pressed={name === metric} onclick={() => router.set({ metric: name })}>
                <span class="muted truncate" title={name}>{name}</span>
                <strong class="truncate" title={value?.toString()}>
                  {value === undefined ? '–' : withUnit(value, unitOf(name))}
                </strong>
              </button>
            {/each}
          </div>
          <Metric {metric} unit={unitOf(metric)} device={id} {from} height={140} />
        {:else if !heartbeat && !latest.error}
          <p class="muted">No telemetry yet. Each number in a JSON message becomes a metric. For example:</p>
          <Command text={`mosquitto_pub -t umbel/devices/${id}/telemetry -m '{"temperature": 21.5}'`} />
        {/if}
      {/snippet}
    </Loaded>
    {#if heartbeat}
      <div>
        <p class="muted">Heartbeat, <Time at={heartbeat.at} /></p>
        <pre>{JSON.stringify(heartbeat.said)}</pre>
      </div>
    {/if}
  </div>
</Card>

<style>
  .values {
    display: grid;
    grid-template-columns: repeat(auto-fill, minmax(100px, 1fr));
    gap: 6px;
  }

  button {
    padding: 5px 9px;
    border: 1px solid var(--border);
    border-radius: var(--radius);
    background: none;
    text-align: left;
    cursor: pointer;
  }

  button[aria-pressed='true'] {
    border-color: var(--accent);
    background: var(--info-soft);
  }

  strong {
    font-size: 1rem;
    font-variant-numeric: tabular-nums;
  }
</style>
