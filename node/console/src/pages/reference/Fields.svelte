<!-- @component A list of fields. Nested fields are rendered on demand, because schemas can be recursive. -->
<script lang="ts">
  import { SvelteSet } from 'svelte/reactivity';
  import Description from '$lib/parts/Description.svelte';
  import Fields from './Fields.svelte';
  import { fields, resolve, typeName, type Field, type Schemas } from './openapi';

  let { items, schemas }: { items: (Field & { location?: string })[]; schemas: Schemas } = $props();
  const opened = new SvelteSet<number>();
</script>

{#if items.length > 0}
  <ul>
    {#each items as { name, schema, isRequired, location }, at (at)}
      {const { description, example, ...keywords } = $derived(resolve(schema, schemas))}
      {const fallback = $derived(keywords['x-default'] ?? keywords.default)}
      {const nested = $derived(fields(schema, schemas))}
      <li>
        <p>
          <strong class="mono">{name}</strong>
          <span class="muted">{typeName(schema, schemas)}</span>
          {#if location}<span class="chip">{location}</span>{/if}
          {#if isRequired}<span class="chip info">required</span>{/if}
        </p>
        <p>
          <Description text={description} />
          {#if fallback !== undefined}Default: <code>{JSON.stringify(fallback)}</code>.{/if}
          {#if example !== undefined}Example: <code>{JSON.stringify(example)}</code>.{/if}
        </p>
        {#if nested.length > 0}
          <details ontoggle={() => opened.add(at)}>
            <summary class="muted">Fields of {name}</summary>
            {#if opened.has(at)}<Fields items={nested} {schemas} />{/if}
          </details>
        {/if}
      </li>
    {/each}
  </ul>
{/if}

<style>
  ul {
    margin: 0;
    padding-left: 12px;
    border-left: 2px solid var(--border);
    list-style: none;
  }

  li,
  summary {
    padding: 4px 0;
  }
</style>
