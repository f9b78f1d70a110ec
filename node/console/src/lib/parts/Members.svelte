<!-- @component The fields of a kind's spec, from the node's OpenAPI document. -->
<script lang="ts">
  import { request } from '../api';
  import { capital } from '../format';
  import { kindOf } from '../kinds';
  import { load } from '../load.svelte';
  import { Loaded } from '../ui';
  import Description from './Description.svelte';

  interface Document {
    components: { schemas: Record<string, { properties?: Record<string, { description?: string }> }> };
  }

  let { kinds }: { kinds: string } = $props();
  let open = $state(false);

  const members = load(async (signal) => {
    if (!open) return undefined;
    const name = kindOf(kinds).singular.split('-').map(capital).join('');
    const { components } = await request<Document>('GET', '/api/openapi.json', { signal });
    return Object.entries(components.schemas[`${name}Spec`]?.properties ?? {});
  });
</script>

<details bind:open>
  <summary class="muted">Field reference</summary>
  <Loaded of={members}>
    {#snippet children(all)}
      <dl class="facts">
        {#each all as [name, { description = '' }] (name)}
          <dt><code>{name}</code></dt>
          <dd>
            <Description text={description} />
          </dd>
        {/each}
      </dl>
    {/snippet}
  </Loaded>
</details>

<style>
  summary {
    padding: 3px 0;
  }

  dl {
    margin-top: 8px;
  }
</style>
