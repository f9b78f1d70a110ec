<!-- @component Devices by state, each with its shape. States that nobody is in are left out unless this is the legend. -->
<script lang="ts">
  import { count } from '$lib/format';
  import { STATES } from '$lib/presence';
  import { Status } from '$lib/ui';
  import type { Counts } from './clusters';

  let { counts, isLegend = false }: { counts: Counts; isLegend?: boolean } = $props();
  const ORDER = ['online', 'stale', 'offline', 'never'] as const;
  const isOne = $derived(!isLegend && ORDER.reduce((sum, state) => sum + counts[state], 0) === 1);
</script>

<span class="row">
  {#each ORDER.filter((state) => isLegend || counts[state] > 0) as state (state)}
    <Status tone={STATES[state].tone} label="{isOne ? '' : count(counts[state])} {STATES[state].label}" />
  {/each}
</span>

<style>
  .row {
    gap: 0 12px;
  }
</style>
