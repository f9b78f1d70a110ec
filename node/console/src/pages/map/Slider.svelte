<!-- @component A time slider for the last 24 hours, over a chart of offline devices. -->
<script lang="ts">
  import { request, type ResponseBody } from '$lib/api';
  import { clock } from '$lib/clock.svelte';
  import { load } from '$lib/load.svelte';
  import { Button } from '$lib/ui';

  /** An empty `at` means now. */
  let { q, at, onchange }: { q: string; at: string; onchange: (at: string | null) => void } = $props();
  const [MINUTE, MINUTES] = [60_000, 1440];

  const outages = load(
    (signal) =>
      request<ResponseBody<'/api/v1/history/outages'>>('GET', '/api/v1/history/outages', {
        query: { from: '-24h', step: '5m', q },
        signal,
      }),
    { every: 60 },
  );
  const isIncomplete = $derived(Boolean(outages.value?.missing_nodes?.length));
  const end = $derived(Math.ceil(clock.now / MINUTE));
  const placeOf = (time: string) => Date.parse(time) / MINUTE - end;
  /** Offset from now in minutes, zero or negative. The URL is updated after the slider stops. */
  let minutes = $derived(Math.round(placeOf(at)) || 0);
  let timer: ReturnType<typeof setTimeout> | undefined;
  const text = $derived(minutes === 0 ? 'Now' : clock.format((end + minutes) * MINUTE));

  // Include outages that started and ended between two points.
  const bars = $derived(
    (isIncomplete ? [] : (outages.value?.points ?? [])).map((point) => ({
      x: placeOf(point.at),
      y: Math.max(point.offline, point.went_offline),
    })),
  );
  const top = $derived(Math.max(1, ...bars.map((bar) => bar.y)));

  function slide() {
    clearTimeout(timer);
    const chosen = minutes === 0 ? null : new Date((end + minutes) * MINUTE).toISOString();
    timer = setTimeout(() => onchange(chosen), 150);
  }

  $effect(() => () => clearTimeout(timer));
</script>

<div class="slider">
  <svg viewBox="{-MINUTES} 0 {MINUTES} 1" preserveAspectRatio="none" aria-hidden="true">
    <path d={bars.map(({ x, y }) => `M${x} 1v${-y / top}h5V1z`).join('')} />
  </svg>
  <input
    type="range"
    min={-MINUTES}
    max="0"
    bind:value={minutes}
    oninput={slide}
    aria-label="Time"
    aria-valuetext={text}
  />
  <div class="row">
    <span class="muted grow">
      {#if outages.error}History unavailable: {outages.error.message}{:else if isIncomplete}History unavailable: a node
        did not respond{:else}Offline in the last 24 hours{/if}
    </span>
    <strong>{text}</strong>
    {#if at}<Button small onclick={() => onchange(null)}>Back to now</Button>{/if}
  </div>
</div>

<style>
  .slider {
    display: grid;
  }

  svg {
    width: calc(100% - 16px);
    height: 30px;
    margin: 0 8px -8px;
    fill: var(--bad-fill);
  }

  input {
    width: 100%;
    height: 24px;
    margin: 0;
    appearance: none;
    background: linear-gradient(var(--border-strong) 0 0) center / calc(100% - 16px) 2px no-repeat;
    cursor: pointer;
  }

  .row {
    min-height: 26px;
  }

  .grow {
    min-width: fit-content;
  }
</style>
