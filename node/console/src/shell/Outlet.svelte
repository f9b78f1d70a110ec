<!-- @component The page of the present path. Its code is fetched when it is first needed. -->
<script lang="ts">
  import { asError } from '$lib/api';
  import { router } from '$lib/router.svelte';
  import { Empty, Page, Problem } from '$lib/ui';
  import { match } from './routes';

  const found = $derived(match(router.path));
  // After an update of the node, the files that this page knows of are gone.
  const NOT_FETCHED = new Error('This page could not be fetched: the node is away, or was updated');
</script>

{#key found}
  {#if found}
    {#await found.page() then { default: Shown }}
      <svelte:boundary onerror={(error) => console.error(error)}>
        <Shown {...found.props} />
        {#snippet failed(error, reset)}
          <Page title="This page failed"><Problem error={asError(error)} retry={reset} /></Page>
        {/snippet}
      </svelte:boundary>
    {:catch}
      <Page title="Not loaded"><Problem error={NOT_FETCHED} retry={() => location.reload()} /></Page>
    {/await}
  {:else}
    <Page title="Not found"><Empty title="There is no such page"><a href="/">Go to the overview</a></Empty></Page>
  {/if}
{/key}
