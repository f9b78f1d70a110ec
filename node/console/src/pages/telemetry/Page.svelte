<script lang="ts">
  import { request, type ResponseBody } from '$lib/api';
  import { clock } from '$lib/clock.svelte';
  import { load } from '$lib/load.svelte';
  import Filter from '$lib/parts/Filter.svelte';
  import Pager from '$lib/parts/Pager.svelte';
  import { parseSyntaxError } from '$lib/query';
  import { link, router } from '$lib/router.svelte';
  import { Button, Card, Dialog, Empty, Field, Loaded, Page, QueryBar } from '$lib/ui';
  import DeviceLines from './DeviceLines.svelte';
  import Metric from './Metric.svelte';

  const RANGES = {
    '-15m': '15 minutes',
    '-1h': 'hour',
    '-6h': '6 hours',
    '-24h': '24 hours',
    '-7d': '7 days',
    '-30d': '30 days',
    '-365d': 'year',
  };
  /** Default and maximum number of charts. Each chart queries every node. */
  const [CHARTS_DEFAULT, CHARTS_MAX] = [4, 12];
  /** Devices per page, with a line per device. Each line is one request. */
  const LINES = 10;
  const EXAMPLE = `mosquitto_pub -t umbel/devices/lamp/telemetry -m '{"temperature": 21.5}'`;

  const device = $derived(router.param('device'));
  const q = $derived(router.param('q'));
  const from = $derived(router.param('from') || '-1h');
  const to = $derived(router.param('to'));
  const isPreset = $derived(!to && Object.hasOwn(RANGES, from));
  let typed = $state<{ from: string; to: string }>();

  const names = load(
    async (signal) => {
      const path = device ? `/api/v1/devices/${encodeURIComponent(device)}/history/metrics` : '/api/v1/history/metrics';
      const query = { from, to, q: device ? null : q };
      const { items, missing_nodes } = await request<ResponseBody<'/api/v1/history/metrics'>>('GET', path, {
        query,
        signal,
      });
      if (items.length === 0 && missing_nodes?.length)
        throw new Error(`the metrics are unavailable: no response from node ${missing_nodes.join(', ')}`);
      return new Map(items.map(({ name, unit }) => [name, unit ?? undefined]));
    },
    { every: 30 },
  );
  const isPerDevice = $derived(!device && router.param('lines') === 'device');
  const devices = load(async (signal) => {
    if (!isPerDevice) return undefined;
    const query = { q, limit: LINES, cursor: router.param('cursor') };
    const { items, next } = await request<ResponseBody<'/api/v1/devices'>>('GET', '/api/v1/devices', { query, signal });
    return { ids: items.map(({ id }) => id), next };
  });
  // The separator is a line break, because metric names can contain commas but no control characters.
  const chosen = $derived.by(() => {
    const named = [...new Set(router.param('metric').split('\n'))].filter(Boolean);
    return named.length > 0 ? named.slice(0, CHARTS_MAX) : [...(names.value?.keys() ?? [])].slice(0, CHARTS_DEFAULT);
  });
  const download = $derived.by(() => {
    const pairs = Object.entries({ format: 'csv', device, q: device ? '' : q || '*', from, to }).filter(
      ([, value]) => value,
    );
    return `/api/v1/history/export?${new URLSearchParams([...pairs, ...chosen.map((name) => ['metric', name])]).toString()}`;
  });

  function toggle(name: string) {
    const next = chosen.includes(name) ? chosen.filter((other) => other !== name) : [...chosen, name];
    router.set({ metric: next.slice(-CHARTS_MAX).join('\n') });
  }

  function show(from: Date, to: Date) {
    router.set({ from: from.toISOString(), to: to.toISOString() }, { push: true });
  }

  function edit() {
    const field = (text: string, otherwise: number) =>
      clock
        .format(Date.parse(/^\d{4}-/.test(text) ? text : '') || otherwise)
        .slice(0, 16)
        .replace(' ', 'T');
    typed = { from: field(from, clock.now - 3_600_000), to: field(to, clock.now) };
  }

  function apply(range: { from: string; to: string }) {
    const [from, to] = [range.from, range.to].map((text) => new Date(clock.utc ? `${text}Z` : text));
    if (!from || !to || !(from < to)) throw new Error('the end time must be after the start time');
    show(from, to);
  }
</script>

<Page
  title="Telemetry"
  crumbs={device
    ? [
        ['Devices', '/devices'],
        [device, link.device(device)],
      ]
    : []}
>
  {#snippet actions()}
    {#if !device}<Filter
        name="lines"
        label="Lines"
        options={{ '': 'Average of all devices', device: 'Line per device' }}
      />{/if}
    <select
      aria-label="Time range"
      value={isPreset ? from : ''}
      onchange={(event) => router.set({ from: event.currentTarget.value, to: null }, { push: true })}
    >
      {#if !isPreset}<option value="">
          {clock.format(from).slice(0, 19)} to {to ? clock.format(to).slice(0, 19) : 'now'}
        </option>{/if}
      {#each Object.entries(RANGES) as [value, label] (value)}<option {value}>Last {label}</option>{/each}
    </select>
    <Button onclick={edit}>Custom range</Button>
    {#if chosen.length > 0}<Button icon="download" href={download}>CSV</Button>{/if}
  {/snippet}

  {#if !device}<QueryBar
      value={q}
      error={names.error}
      onsubmit={(q) => router.set({ q, cursor: null }, { push: true })}
    />{/if}
  {#if !names.error || !parseSyntaxError(names.error.message)}
    <Loaded of={names}>
      {#snippet children(units)}
        {#if chosen.length === 0}
          <Card>
            <Empty title="No telemetry in this time range" command={EXAMPLE}>
              Each number in a JSON object that a device publishes to its telemetry topic becomes a metric.
            </Empty>
          </Card>
        {:else}
          <div class="row metrics" role="group" aria-label="Metrics">
            {#each new Set([...units.keys(), ...chosen]) as name (name)}
              <label class={['chip', { info: chosen.includes(name) }]}>
                <input
                  type="checkbox"
                  checked={chosen.includes(name)}
                  disabled={chosen.length === 1 && chosen[0] === name}
                  onchange={() => toggle(name)}
                />
                <bdi>{name}</bdi>
              </label>
            {/each}
          </div>
          {#if isPerDevice}
            <Loaded of={devices}>
              {#snippet children(page)}
                {#if page}
                  <div class="grid">
                    {#each chosen as metric (metric)}
                      <Card title={metric}>
                        <DeviceLines {metric} unit={units.get(metric)} devices={page.ids} {from} {to} onrange={show} />
                      </Card>
                    {/each}
                  </div>
                  <p class="muted">
                    Each page shows up to {LINES} matching devices, sorted by ID. Drag across a chart to zoom in.
                  </p>
                  <Pager next={page.next} />
                {/if}
              {/snippet}
            </Loaded>
          {:else}
            <div class="grid">
              {#each chosen as metric (metric)}
                <Card title={metric}>
                  <Metric {metric} unit={units.get(metric)} {device} {q} {from} {to} onrange={show} />
                </Card>
              {/each}
            </div>
            <p class="muted">
              The line shows the average{device ? '' : ' of all matching devices'}. The band shows the minimum and
              maximum. Drag across a chart to zoom in.
            </p>
          {/if}
        {/if}
      {/snippet}
    </Loaded>
  {/if}
</Page>

{#if typed}
  {const range = $derived(typed)}
  <Dialog
    title="Custom time range ({clock.utc ? 'UTC' : 'local'})"
    submit="Show"
    changed={false}
    onsubmit={() => apply(range)}
    onclose={() => (typed = undefined)}
  >
    <Field label="From"><input type="datetime-local" required bind:value={range.from} /></Field>
    <Field label="To"><input type="datetime-local" required bind:value={range.to} /></Field>
  </Dialog>
{/if}

<style>
  .metrics {
    max-height: 120px;
    gap: 6px;
    overflow-y: auto;
  }

  .chip {
    padding: 3px 9px 3px 6px;
    cursor: pointer;
  }

  input[type='checkbox'] {
    margin: 0 3px 0 0;
    vertical-align: -2px;
  }
</style>
