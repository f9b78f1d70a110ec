<!-- @component Counts of a query's devices by state. -->
<script lang="ts">
  import { expectedCount, total, type Counts } from '../fleet';
  import { partialCount, percent } from '../format';
  import { allOf } from '../query';
  import { link } from '../router.svelte';
  import type { Tone } from '../ui';
  import Stats, { type Stat } from './Stats.svelte';

  /** `missing` lists the shards whose devices are not counted. */
  let { counts, query = '', missing }: { counts: Counts; query?: string; missing?: number[] } = $props();

  function stat(label: string, state: keyof Counts, tone: Tone): Stat {
    const which = state === 'maintenance' ? 'maintenance:true' : `state:${state} maintenance:false`;
    const isShare = tone !== 'idle' && counts[state] > 0 && !missing?.length;
    return {
      label,
      value: partialCount(counts[state], missing),
      note: isShare ? percent(counts[state], expectedCount(counts)) : undefined,
      tone: counts[state] > 0 ? tone : 'idle',
      href: link.devices(allOf(query, which)),
    };
  }
</script>

<Stats
  stats={[
    { label: 'Devices', value: partialCount(total(counts), missing), href: link.devices(query) },
    stat('Online', 'online', 'ok'),
    stat('Stale', 'stale', 'warn'),
    stat('Offline', 'offline', 'bad'),
    stat('Never seen', 'never', 'idle'),
    stat('Maintenance', 'maintenance', 'idle'),
  ]}
/>
