<script lang="ts">
  import { router } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { theme } from '$lib/theme.svelte';
  import { Problem } from '$lib/ui';
  import EndUserNotice from './EndUserNotice.svelte';
  import Layout from './Layout.svelte';
  import Login from './Login.svelte';
  import { match } from './routes';

  $effect.pre(() => {
    document.documentElement.dataset.theme = theme.dark ? 'dark' : 'light';
  });

  void session.refresh();
  // Preload the page's code while the session loads.
  match(location.pathname)
    ?.page()
    .catch(() => undefined);
</script>

{#if session.me === null || (session.me && router.path === '/login')}
  <Login />
{:else if session.me?.customer}
  <main><EndUserNotice name={session.me.name} /></main>
{:else if session.me}
  {#key session.me.name}<Layout name={session.me.name} />{/key}
{:else if session.error}
  <main><Problem error={session.error} retry={() => session.refresh()} /></main>
{/if}

<style>
  main {
    max-width: 480px;
    margin: 20vh auto;
    padding: 0 14px;
  }
</style>
