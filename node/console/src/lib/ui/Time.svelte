<!-- @component A relative time with the exact time on hover, or the reverse. -->
<script lang="ts">
  import { clock } from '../clock.svelte';
  import { relative, relativeHour } from '../format';

  interface Props {
    at: string | number | null | undefined;
    absolute?: boolean;
    /** The node has rounded the time down to the hour. */
    hourly?: boolean;
  }

  let { at, absolute = false, hourly = false }: Props = $props();

  const ms = $derived(new Date(at ?? NaN).getTime());
  const ago = $derived((hourly ? relativeHour : relative)(ms, clock.now));
  const exact = $derived(clock.format(ms));
</script>

{#if Number.isNaN(ms)}
  <span class="muted">–</span>
{:else}
  <time datetime={new Date(ms).toISOString()} title={absolute ? ago : exact}>{absolute ? exact : ago}</time>
{/if}

<style>
  time {
    font-variant-numeric: tabular-nums;
    white-space: nowrap;
  }
</style>
