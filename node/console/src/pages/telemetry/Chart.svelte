<!--
@component
Chart of one metric: the average as a line, the minimum and maximum as a band. Dragging selects a time range.
-->
<script lang="ts">
  import { untrack } from 'svelte';
  import uPlot from 'uplot';
  import 'uplot/dist/uPlot.min.css';
  import { clock } from '$lib/clock.svelte';
  import { plural } from '$lib/format';
  import { theme } from '$lib/theme.svelte';
  import { columns, reading, summary, type History } from './series';

  interface Props {
    history: History;
    label: string;
    height?: number;
    onrange?: (from: Date, to: Date) => void;
  }

  let { history, label, height = 190, onrange }: Props = $props();
  let width = $state(0);
  let plot = $state.raw<uPlot>();
  let pointed = $state<number | null>();
  const data = $derived(columns(history.points));
  const whole = $derived(summary(history.points));
  const shown = $derived.by(() => {
    const [time, avg, min, max] = data.map((column) => column[pointed ?? -1]);
    if (time == null || avg == null || min == null || max == null)
      return { ...whole, when: plural(whole.count, 'value') };
    return { avg, min, max, when: clock.format(time * 1000) };
  });

  function ticks(_plot: uPlot, times: number[], _axis: number, _space: number, step: number) {
    const [from, to] = step >= 86_400 ? [5, 10] : [11, step < 60 ? 19 : 16];
    return times.map((time) => {
      const text = clock.format(time * 1000);
      return text.slice(11, 19) === '00:00:00' ? text.slice(5, 10) : text.slice(from, to);
    });
  }

  function select(chart: uPlot) {
    const { left, width } = chart.select;
    const at = (x: number) => new Date(chart.posToVal(x, 'x') * 1000);
    if (width > 8) onrange?.(at(left), at(left + width));
  }

  function draw(host: HTMLElement) {
    const [isUtc] = [clock.utc, theme.dark];
    const colour = (name: string) => getComputedStyle(host).getPropertyValue(name);
    const axis = { stroke: colour('--muted'), font: `11px ${colour('--sans')}`, ticks: { show: false } };
    const edge = { stroke: 'transparent', points: { show: false } };
    const options: uPlot.Options = {
      width: host.clientWidth,
      height,
      padding: [8, 16, 0, 0],
      legend: { show: false },
      tzDate: isUtc ? (time) => uPlot.tzDate(new Date(time * 1000), 'Etc/UTC') : undefined,
      cursor: {
        y: false,
        sync: { key: 'telemetry' },
        drag: { x: Boolean(onrange), setScale: false },
        points: { show: false },
      },
      scales: { x: { range: () => [Date.parse(history.from) / 1000, Date.parse(history.to) / 1000] } },
      axes: [
        { ...axis, size: 26, space: 70, values: ticks, grid: { show: false } },
        {
          ...axis,
          values: (_plot, values) => values.map(reading),
          size: (_plot, values: string[] | null) =>
            16 + 6.5 * Math.max(3, ...(values ?? []).map((text) => text.length)),
          grid: { stroke: colour('--border'), width: 1 },
        },
      ],
      series: [
        {},
        {
          stroke: colour('--accent'),
          width: 1.5,
          // An isolated value has no line, so draw it as a point.
          points: { show: false, size: 5, fill: colour('--accent'), filter: () => lonely(data[1]) },
        },
        edge,
        edge,
      ],
      bands: [{ series: [3, 2], fill: `${colour('--info-fill')}30` }],
      hooks: { setCursor: [(chart) => (pointed = chart.cursor.idx)], setSelect: [select] },
    };
    const made = untrack(() => new uPlot(options, data, host));
    plot = made;
    return () => made.destroy();
  }

  function lonely(values: (number | null)[]): number[] {
    return values.flatMap((value, at) =>
      value !== null && values[at - 1] == null && values[at + 1] == null ? [at] : [],
    );
  }

  $effect(() => {
    const [chart, values] = [plot, data];
    untrack(() => chart?.setData(values));
  });
  $effect(() => {
    if (width > 0) plot?.setSize({ width, height });
  });
</script>

<figure>
  <div
    class="plot"
    role="img"
    aria-label="Chart of {label}"
    bind:clientWidth={width}
    style:height="{height}px"
    {@attach draw}
  ></div>
  <figcaption class="row">
    <span class="muted grow nowrap">{shown.when}</span>
    <span><span class="muted">min</span> {reading(shown.min)}</span>
    <span><span class="muted">avg</span> {reading(shown.avg)}</span>
    <span><span class="muted">max</span> {reading(shown.max)}</span>
  </figcaption>
</figure>

<style>
  figure {
    margin: 0;
  }

  figcaption {
    gap: 0 14px;
    font-size: 0.75rem;
    font-variant-numeric: tabular-nums;
  }

  figcaption .grow {
    min-width: fit-content;
  }

  .plot {
    contain: inline-size;
  }

  .plot :global(.u-select) {
    background: color-mix(in srgb, var(--accent) 15%, transparent);
  }
</style>
