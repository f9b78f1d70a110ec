<!-- @component Device counts by state. Zero counts appear only in the legend. -->
<script lang="ts">
  import { count } from '$lib/format';

  import { Status } from '$lib/ui';
  import { CATEGORIES, type Counts } from './clusters';

  interface Props {
    counts: Counts;
    isLegend?: boolean;
    /** Some devices are not counted, so zero means unknown. */
    isPartial?: boolean;
  }

  let { counts, isLegend = false, isPartial = false }: Props = $props();
  const ORDER = ['online', 'stale', 'offline', 'never', 'maintenance'] as const;
  const isOne = $derived(!isLegend && ORDER.reduce((sum, state) => sum + counts[state], 0) === 1);
</script>

<span class="row">
  {#each ORDER.filter((state) => (isLegend && !isPartial) || counts[state] > 0) as state (state)}
    <Status
      tone={CATEGORIES[state].tone}
      label="{isPartial ? '≥ ' : ''}{isOne ? '' : count(counts[state])} {CATEGORIES[state].label}"
    />
  {/each}
</span>

<style>
  .row {
    gap: 0 12px;
  }
</style>
