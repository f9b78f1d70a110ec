<script lang="ts">
  import TabbedPage from '$lib/parts/TabbedPage.svelte';
  import Controller from './Controller.svelte';
  import Import from './Import.svelte';
  import List from './List.svelte';
  import Metadata from './Metadata.svelte';

  let { tab }: { tab?: string } = $props();

  const TABS = [
    { name: 'list', label: 'Controllers', area: 'devices' },
    { name: 'metadata', label: 'Metadata', area: 'devices' },
    { name: 'import', label: 'Import', area: 'devices' },
  ];
</script>

{#if tab && /^[0-9a-f]{12}$/.test(tab)}
  {#key tab}<Controller id={tab} />{/key}
{:else}
  <TabbedPage title="Controllers" base="/controllers" parts={TABS} asked={tab}>
    {#snippet children(part)}
      {#if part === 'list'}<List />{:else if part === 'metadata'}<Metadata />{:else}<Import />{/if}
    {/snippet}
  </TabbedPage>
{/if}
