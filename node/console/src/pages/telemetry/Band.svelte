<!-- @component The values of a state over time, aligned with the plots of its chart. -->
<script lang="ts">
  import { clock } from '$lib/clock.svelte';
  import { duration } from '$lib/format';
  import { textOf } from '$lib/forms/values';
  import type { Band } from './panels';
  import { spanAt } from './spans';

  let { band, from, to, pointed }: { band: Band; from: number; to: number; pointed?: number } = $props();

  const COLORS = ['--line-2', '--line-1', '--line-3', '--line-0', '--line-4'];

  const current = $derived(spanAt(band.spans, pointed));
  /** The legend also names the values whose spans are too short for their text. */
  const totals = $derived(
    band.values.flatMap((value) => {
      const spans = band.spans.filter((span) => span.value === value);
      const seconds = spans.reduce((sum, span) => sum + span.to - span.from, 0);
      return spans.length > 0 ? [{ text: textOf(value), color: colorOf(value), seconds }] : [];
    }),
  );
  const percent = (seconds: number) => `${(100 * seconds) / (to - from)}%`;

  function colorOf(value: unknown): string {
    if (typeof value === 'boolean') return value ? 'var(--line-0)' : 'var(--idle-fill)';
    return `var(${COLORS[band.values.indexOf(value) % COLORS.length]})`;
  }
</script>

<section aria-label={band.label}>
  <p class="row">
    <strong><bdi>{band.label}</bdi></strong>
    {#each totals as { text, color, seconds }, at (at)}
      <span><i style:--color={color}></i> <bdi>{text}</bdi> <span class="muted">{duration(seconds * 1000)}</span></span>
    {:else}
      <span class="muted">no values in this time range</span>
    {/each}
  </p>
  <div class="track" aria-hidden="true">
    {#each band.spans as span, at (at)}
      <div
        class={{ pointed: pointed !== undefined && span === current }}
        title="{textOf(span.value)}: {clock.format(span.from * 1000)}, for {duration((span.to - span.from) * 1000)}"
        style:left={percent(span.from - from)}
        style:width={percent(span.to - span.from)}
        style:--color={colorOf(span.value)}
      >
        <bdi>{textOf(span.value)}</bdi>
      </div>
    {/each}
  </div>
</section>

<style>
  section {
    margin: 0 var(--margin) 0 var(--gutter);
    font-size: 0.75rem;
  }

  .track {
    position: relative;
    height: 22px;
    margin-top: 2px;
    border: 1px dashed var(--border);
    border-width: 1px 0;
  }

  .track div,
  i {
    border-left: 2px solid var(--color);
    background: color-mix(in srgb, var(--color) 35%, var(--surface));
  }

  .track div {
    position: absolute;
    inset-block: -1px;
    container-type: inline-size;
    line-height: 22px;
  }

  .track .pointed {
    outline: 1px solid var(--text);
  }

  .track bdi {
    display: block;
    padding: 0 3px;
    overflow: hidden;
    text-overflow: ellipsis;
    white-space: nowrap;
  }

  @container (max-width: 24px) {
    .track bdi {
      display: none;
    }
  }

  p {
    gap: 0 14px;
  }

  i {
    display: inline-block;
    width: 12px;
    height: 10px;
  }
</style>
