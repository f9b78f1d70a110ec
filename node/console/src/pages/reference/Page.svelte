<script lang="ts">
  import { request } from '$lib/api';
  import { capitalize } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import Description from '$lib/parts/Description.svelte';
  import { router } from '$lib/router.svelte';
  import { Button, Card, Empty, Loaded, Page } from '$lib/ui';
  import { sections, type Document } from './openapi';
  import Operation from './Operation.svelte';

  const DOCUMENT = '/api/openapi.json';
  const loaded = load((signal) => request<Document>('GET', DOCUMENT, { signal }));
</script>

<Page title="API reference">
  {#snippet meta()}{#if loaded.value}<span class="muted">Version {loaded.value.info.version}</span>{/if}{/snippet}
  {#snippet actions()}
    <input
      data-search
      aria-label="Filter operations"
      placeholder="Filter operations"
      bind:value={() => router.param('search'), (search) => router.set({ search })}
    />
    <Button icon="download" href={DOCUMENT}>OpenAPI document</Button>
  {/snippet}
  <Loaded of={loaded}>
    {#snippet children(document)}
      <p>
        <Description text={document.info.description} />
        Programs authenticate with an API token in the header <code>Authorization: Bearer TOKEN</code>.
      </p>
      {#each sections(document, router.param('search')) as { tag, description, routes } (tag)}
        <Card flush title={capitalize(tag)}>
          {#if description}<p class="muted"><Description text={description} /></p>{/if}
          {#each routes as route (`${route.method} ${route.path}`)}
            <Operation {route} schemas={document.components.schemas} />
          {/each}
        </Card>
      {:else}
        <Card><Empty title="No matching operations" /></Card>
      {/each}
    {/snippet}
  </Loaded>
</Page>
