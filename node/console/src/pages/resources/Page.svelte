<!-- @component The list of firmware, rules or sinks. -->
<script lang="ts">
  import { kindOf } from '$lib/kinds';
  import FirmwareVersions from '$lib/parts/FirmwareVersions.svelte';
  import MissingFirmware from '$lib/parts/MissingFirmware.svelte';
  import NewButton from '$lib/parts/NewButton.svelte';
  import ResourceTable from '$lib/parts/ResourceTable.svelte';
  import RuleCounters from '$lib/parts/RuleCounters.svelte';
  import Sinks from '$lib/parts/Sinks.svelte';
  import { session } from '$lib/session.svelte';
  import { Page } from '$lib/ui';

  let { kinds }: { kinds: string } = $props();
</script>

<Page title={kindOf(kinds).label}>
  {#snippet actions()}<NewButton primary {kinds} />{/snippet}
  {#if kinds === 'artifacts'}<MissingFirmware />{/if}
  {#if kinds === 'sinks'}<Sinks bare />{:else}<ResourceTable bare {kinds} />{/if}
  {#if kinds === 'rules' && session.scope('rules') === '*'}<RuleCounters />{/if}
  {#if kinds === 'artifacts' && session.may('devices')}<FirmwareVersions />{/if}
</Page>
