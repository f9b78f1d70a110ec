<!-- @component Chart of one measure of the usage samples, with a line for each node. -->
<script lang="ts">
  import { Card } from '$lib/ui';
  import Lines from '../telemetry/Lines.svelte';
  import { nodeLines, type Measure, type Usage } from './usage';

  interface Props {
    title: string;
    unit?: string;
    usage: Usage;
    measure: Measure;
    minutes: number;
  }

  let { title, unit, usage, measure, minutes }: Props = $props();
  const lines = $derived(nodeLines(usage, measure));
  // The chart ends at the newest sample, because the browser's clock can differ from the nodes' clocks.
  const to = $derived(Math.max(...lines.flatMap(({ times }) => times.slice(-1))));
</script>

<Card {title}>
  {#if lines.some(({ values }) => values.some((value) => value !== null))}
    <Lines {lines} label={title} {unit} from={to - minutes * 60} {to} height={150} fromZero />
  {:else}
    <p class="muted">No measurements yet.</p>
  {/if}
</Card>
