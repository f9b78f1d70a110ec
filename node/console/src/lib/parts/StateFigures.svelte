<!-- @component The devices of a query by their state. -->
<script lang="ts">
  import { expected, total, type Counts } from '../fleet';
  import { count, percent } from '../format';
  import { both } from '../query';
  import { link } from '../router.svelte';
  import type { Tone } from '../ui';
  import Figures, { type Figure } from './Figures.svelte';

  let { counts, query = '' }: { counts: Counts; query?: string } = $props();

  function figure(label: string, state: keyof Counts, tone: Tone): Figure {
    const which = state === 'maintenance' ? 'maintenance:true' : `state:${state} maintenance:false`;
    const isShare = tone !== 'idle' && counts[state] > 0;
    return {
      label,
      value: count(counts[state]),
      note: isShare ? percent(counts[state], expected(counts)) : undefined,
      tone: counts[state] > 0 ? tone : 'idle',
      href: link.devices(both(query, which)),
    };
  }
</script>

<Figures
  figures={[
    { label: 'Devices', value: count(total(counts)), href: link.devices(query) },
    figure('Online', 'online', 'ok'),
    figure('Stale', 'stale', 'warn'),
    figure('Offline', 'offline', 'bad'),
    figure('Never seen', 'never', 'idle'),
    figure('Maintenance', 'maintenance', 'idle'),
  ]}
/>
