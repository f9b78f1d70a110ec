<script lang="ts">
  import ResourceTable from '$lib/parts/ResourceTable.svelte';
  import Sessions from '$lib/parts/Sessions.svelte';
  import TabbedPage from '$lib/parts/TabbedPage.svelte';
  import Audit from './Audit.svelte';
  import Tokens from './Tokens.svelte';
  import Users from './Users.svelte';

  let { tab }: { tab?: string } = $props();

  const TABS = [
    { name: 'users', label: 'Users', area: 'users' },
    { name: 'roles', label: 'Roles', area: 'roles' },
    { name: 'tokens', label: 'Tokens', area: 'tokens' },
    { name: 'sessions', label: 'Sessions', area: 'sessions' },
    { name: 'audit', label: 'Audit log', area: 'audit' },
  ];
</script>

<TabbedPage title="Admin" base="/admin" parts={TABS} asked={tab}>
  {#snippet children(part)}
    {#if part === 'users'}<Users />
    {:else if part === 'roles'}<ResourceTable kinds="roles" />
    {:else if part === 'tokens'}<Tokens />
    {:else if part === 'sessions'}<Sessions all />
    {:else}<Audit />{/if}
  {/snippet}
</TabbedPage>
