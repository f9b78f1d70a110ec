<script lang="ts">
  import ResourceTable from '$lib/parts/ResourceTable.svelte';
  import TabbedPage from '$lib/parts/TabbedPage.svelte';
  import Certificates from './Certificates.svelte';
  import Log from './Log.svelte';

  let { tab }: { tab?: string } = $props();

  const TABS = [
    { name: 'log', label: 'Log', area: 'certificates' },
    { name: 'waiting', label: 'Pending devices', area: 'certificates' },
    { name: 'certificates', label: 'Certificates', area: 'certificates' },
    { name: 'templates', label: 'Templates', area: 'templates' },
    { name: 'authorities', label: 'CAs', area: 'authorities' },
  ];
</script>

<TabbedPage title="Provisioning" base="/provisioning" parts={TABS} asked={tab}>
  {#snippet children(part)}
    {#if part === 'log'}<Log />
    {:else if part === 'waiting' || part === 'certificates'}<Certificates waiting={part === 'waiting'} />
    {:else}<ResourceTable kinds={part} />{/if}
  {/snippet}
</TabbedPage>
