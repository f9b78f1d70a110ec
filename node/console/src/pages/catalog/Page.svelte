<script lang="ts">
  import { KINDS } from '$lib/kinds';
  import ResourceTable from '$lib/parts/ResourceTable.svelte';
  import TabbedPage from '$lib/parts/TabbedPage.svelte';
  import { session } from '$lib/session.svelte';
  import BuiltInPolicies from './BuiltInPolicies.svelte';
  import Streams from './Streams.svelte';

  let { kinds }: { kinds?: string } = $props();

  // A kind with its own page gets a tab here only if the URL names it.
  const parts = $derived(
    Object.entries(KINDS)
      .filter(([name, { home }]) => !home || name === kinds)
      .map(([name, { label }]) => ({ name, label, area: name })),
  );
</script>

<TabbedPage title="Catalog" base="/catalog" {parts} asked={kinds}>
  {#snippet children(part)}
    <!-- Stream counters cover all devices, so a role with a device scope cannot read them. -->
    {#if part === 'streams' && session.scope('streams') === '*'}<Streams />{:else}<ResourceTable kinds={part} />{/if}
    {#if part === 'policies'}<BuiltInPolicies />{/if}
  {/snippet}
</TabbedPage>
