<!-- @component The history of one metric, with a line for each of a few devices. -->
<script lang="ts">
  import { request } from '$lib/api';
  import { load } from '$lib/load.svelte';
  import PartialDataWarning from '$lib/parts/PartialDataWarning.svelte';
  import { link } from '$lib/router.svelte';
  import { Loaded } from '$lib/ui';
  import Lines from './Lines.svelte';
  import { columns, seconds, type History, type Line } from './series';

  interface Props {
    metric: string;
    unit?: string;
    devices: string[];
    from: string;
    to: string;
    onrange: (from: Date, to: Date) => void;
  }

  let { metric, unit, devices, from, to, onrange }: Props = $props();
  const chart = load(
    async (signal) => {
      const query = { metric, from, to, step: 'auto' };
      const lines: Line[] = [];
      const missing: number[] = [];
      let last: History | undefined;
      // Sequential, because a node runs only a few history queries at once.
      for (const id of devices) {
        last = await request<History>('GET', `/api/v1/devices/${encodeURIComponent(id)}/history`, { query, signal });
        const [times, values] = columns(last.points);
        lines.push({ label: id, href: link.device(id), times, values });
        missing.push(...last.missing_nodes);
      }
      return { lines, last, missing: [...new Set(missing)] };
    },
    { every: 30 },
  );
</script>

<div class="stack tight">
  <Loaded of={chart}>
    {#snippet children({ lines, last, missing })}
      <PartialDataWarning nodes={missing} lost={last?.lost_nodes} />
      {#if last && lines.some(({ times }) => times.length > 0)}
        <Lines {lines} label={metric} {unit} from={seconds(last.from)} to={seconds(last.to)} {onrange} />
      {:else if missing.length === 0}
        <p class="muted">These devices have no values in this time range.</p>
      {/if}
    {/snippet}
  </Loaded>
</div>
