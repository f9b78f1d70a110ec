<!-- @component Counts of a query's devices by state. -->
<script lang="ts">
  import { expected, total, type Counts } from '../fleet';
  import { partialCount, percent } from '../format';
  import { both } from '../query';
  import { link } from '../router.svelte';
  import type { Tone } from '../ui';
  import Figures, { type Figure } from './Figures.svelte';

  /** `missing` lists the shards whose devices are not counted. */
  let { counts, query = '', missing }: { counts: Counts; query?: string; missing?: number[] } = $props();

  function figure(label: string, state: keyof Counts, tone: Tone): Figure {
    const which = state === 'maintenance' ? 'maintenance:true' : `state:${state} maintenance:false`;
    const isShare = tone !== 'idle' && counts[state] > 0 && !missing?.length;
    return {
      label,
      value: partialCount(counts[state], missing),
      note: isShare ? percent(counts[state], expected(counts)) : undefined,
      tone: counts[state] > 0 ? tone : 'idle',
      href: link.devices(both(query, which)),
    };
  }
</script>

<Figures
  figures={[
    { label: 'Devices', value: partialCount(total(counts), missing), href: link.devices(query) },
    figure('Online', 'online', 'ok'),
    figure('Stale', 'stale', 'warn'),
    figure('Offline', 'offline', 'bad'),
    figure('Never seen', 'never', 'idle'),
    figure('Maintenance', 'maintenance', 'idle'),
  ]}
/>
