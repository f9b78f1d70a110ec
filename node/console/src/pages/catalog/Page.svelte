<script lang="ts">
  import { KINDS } from '$lib/kinds';
  import FirmwareVersions from '$lib/parts/FirmwareVersions.svelte';
  import MissingFirmware from '$lib/parts/MissingFirmware.svelte';
  import RuleCounters from '$lib/parts/RuleCounters.svelte';
  import ResourceTable from '$lib/parts/ResourceTable.svelte';
  import Sinks from '$lib/parts/Sinks.svelte';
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
    {#if part === 'artifacts'}<MissingFirmware />{/if}
    <!-- Stream counters cover all devices, so a role with a device scope cannot read them. -->
    {#if part === 'streams' && session.scope('streams') === '*'}<Streams />{:else if part === 'sinks'}<Sinks
      />{:else}<ResourceTable kinds={part} />{/if}
    {#if part === 'rules' && session.scope('rules') === '*'}<RuleCounters />{/if}
    {#if part === 'artifacts' && session.may('devices')}<FirmwareVersions />{/if}
    {#if part === 'policies'}<BuiltInPolicies />{/if}
  {/snippet}
</TabbedPage>
