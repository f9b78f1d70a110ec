<!-- @component One operation of the API. Its details are rendered when the user opens it. -->
<script lang="ts">
  import Description from '$lib/parts/Description.svelte';
  import Fields from './Fields.svelte';
  import { fields, typeName, type Body, type Route, type Schemas } from './openapi';

  let { route, schemas }: { route: Route; schemas: Schemas } = $props();
  let open = $state(false);

  const parameters = $derived(
    (route.parameters ?? []).map(({ name, in: location, description, required = false, schema }) => ({
      name,
      location,
      isRequired: required,
      schema: { ...schema, description },
    })),
  );
  const responses = $derived(Object.entries(route.responses));
</script>

{#snippet body({ description, content = {} }: Body)}
  {#if description}<p><Description text={description} /></p>{/if}
  {#each Object.entries(content) as [mediaType, { schema = { } }] (mediaType)}
    <p class="muted"><code>{mediaType}</code>: {typeName(schema, schemas)}</p>
    <Fields items={fields(schema, schemas)} {schemas} />
  {/each}
{/snippet}

<details bind:open>
  <summary>
    <span class="mono"><strong>{route.method}</strong> {route.path}</span>
    {#if !open}<span class="muted"><Description text={route.summary?.split(/(?<=\.)\s/)[0]} /></span>{/if}
  </summary>
  {#if open}
    <div class="stack tight">
      <p><Description text="{route.summary ?? ''} {route.description ?? ''}" /></p>
      {#if parameters.length > 0}
        <h3>Parameters</h3>
        <Fields items={parameters} {schemas} />
      {/if}
      {#if route.requestBody}
        <h3>Request body</h3>
        {@render body(route.requestBody)}
      {/if}
      {#each responses.filter(([status]) => status < '400') as [status, response] (status)}
        <h3>Response {status}</h3>
        {@render body(response)}
      {/each}
      <h3>Errors</h3>
      <dl class="facts">
        {#each responses.filter(([status]) => status >= '400') as [status, { description }] (status)}
          <dt>{status}</dt>
          <dd><Description text={description} /></dd>
        {/each}
      </dl>
    </div>
  {/if}
</details>

<style>
  details {
    border-top: 1px solid var(--border);
    overflow-wrap: anywhere;
  }

  summary {
    padding: 7px 14px;
  }

  summary .muted {
    margin-left: 8px;
  }

  div {
    padding: 0 14px 14px 28px;
  }
</style>
