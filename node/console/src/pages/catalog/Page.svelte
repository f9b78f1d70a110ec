<script lang="ts">
  import { KINDS } from '$lib/kinds';
  import ResourceTable from '$lib/parts/ResourceTable.svelte';
  import Sinks from '$lib/parts/Sinks.svelte';
  import TabbedPage from '$lib/parts/TabbedPage.svelte';
  import Streams from './Streams.svelte';

  let { kinds }: { kinds?: string } = $props();

  // Kinds with a page of their own are listed here only for whoever asks.
  const parts = $derived(
    Object.entries(KINDS)
      .filter(([name, { home }]) => !home || name === kinds)
      .map(([name, { label }]) => ({ name, label, area: name })),
  );
</script>

<TabbedPage title="Catalog" base="/catalog" {parts} asked={kinds}>
  {#snippet children(part)}
    {#if part === 'streams'}<Streams />{:else if part === 'sinks'}<Sinks />{:else}<ResourceTable kinds={part} />{/if}
  {/snippet}
</TabbedPage>
