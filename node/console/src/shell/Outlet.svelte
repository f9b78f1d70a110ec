<!-- @component Renders the page for the current path, and loads its code on first use. -->
<script lang="ts">
  import { asError } from '$lib/api';
  import { router } from '$lib/router.svelte';
  import { Empty, Page, Problem } from '$lib/ui';
  import { match } from './routes';

  const found = $derived(match(router.path));
  // After a node upgrade, the chunks that this page refers to no longer exist.
  const CHUNK_LOAD_ERROR = new Error(
    'Cannot load this page. The node is unreachable or was upgraded. Retry to reload the console.',
  );
</script>

{#key found}
  {#if found}
    {#await found.page() then { default: Shown }}
      <svelte:boundary onerror={(error) => console.error(error)}>
        <Shown {...found.props} />
        {#snippet failed(error, reset)}
          <Page title="Page error"><Problem error={asError(error)} retry={reset} /></Page>
        {/snippet}
      </svelte:boundary>
    {:catch}
      <Page title="Page not loaded"><Problem error={CHUNK_LOAD_ERROR} retry={() => location.reload()} /></Page>
    {/await}
  {:else}
    <Page title="Not found"><Empty title="This page does not exist"><a href="/">Go to the overview</a></Empty></Page>
  {/if}
{/key}
