<!-- @component Chart with one line for each metric, device or node. The legend shows the values under the pointer. -->
<script lang="ts">
  import uPlot from 'uplot';
  import { clock } from '$lib/clock.svelte';
  import Plot from './Plot.svelte';
  import { lineStyle, valueAt, withUnit, type Frame, type Line } from './series';

  let { lines, ...frame }: Frame & { lines: Line[] } = $props();
  let pointed = $state<number>();
  const data = $derived(uPlot.join(lines.map(({ times, values }) => [times, values])));
  const time = $derived(data[0][pointed ?? -1]);
</script>

<figure>
  <Plot {...frame} {data} dashed={lines.map(({ isDashed }) => isDashed)} onpoint={(index) => (pointed = index)} />
  <figcaption>
    <span class="muted">{time === undefined ? 'Last values' : clock.format(time * 1000)}</span>
    <ul>
      {#each lines as line, index (index)}
        {const { token, dash } = $derived(lineStyle(index, line.isDashed))}
        {const value = $derived(valueAt(line, time))}
        <li>
          <svg width="18" height="4" aria-hidden="true" style:stroke="var({token})">
            <path d="M0 2h18" stroke-width="2.5" stroke-dasharray={dash.join(' ') || undefined} />
          </svg>
          <svelte:element this={line.href ? 'a' : 'span'} class="truncate" href={line.href} title={line.label}>
            <bdi>{line.label}</bdi>
          </svelte:element>
          <span class="muted num">
            {value === undefined ? (line.isDashed ? 'not set' : 'no data') : withUnit(value, frame.unit)}
          </span>
        </li>
      {/each}
    </ul>
  </figcaption>
</figure>

<style>
  figure {
    margin: 0;
    font-size: 0.75rem;
  }

  ul {
    display: flex;
    flex-wrap: wrap;
    gap: 0 18px;
    padding: 0;
    list-style: none;
  }

  li {
    display: flex;
    align-items: center;
    gap: 6px;
    max-width: 100%;
    line-height: 24px;
  }

  svg {
    flex: none;
  }
</style>
