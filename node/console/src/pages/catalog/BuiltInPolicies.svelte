<!-- @component The policies that apply without a catalog resource. -->
<script lang="ts">
  import { request, type ResponseBody } from '$lib/api';
  import type { Spec } from '$lib/catalog';
  import YamlView from '$lib/forms/YamlView.svelte';
  import { load } from '$lib/load.svelte';
  import Description from '$lib/parts/Description.svelte';
  import ResourceDialog from '$lib/parts/ResourceDialog.svelte';
  import { session } from '$lib/session.svelte';
  import { Button, Card, Loaded } from '$lib/ui';

  const PATH = '/api/v1/built-in-policies';
  const policies = load((signal) => request<ResponseBody<typeof PATH>>('GET', PATH, { signal }), { on: ['catalog'] });
  let overriding = $state.raw<{ called: string; from: Spec }>();
</script>

<Card title="Built-in policies">
  <Loaded of={policies}>
    {#snippet children({ items })}
      <div class="stack">
        {#each items as { name, description, spec, overridable, overridden_by } (name)}
          <div>
            <div class="row">
              <h3 class="grow">{name}</h3>
              {#if overridden_by}
                <span class="chip warn" title={overridden_by}>
                  overridden by {overridden_by === 'catalog' ? 'the catalog policy' : overridden_by}
                </span>
              {:else if overridable && session.scope('policies', 'write') === '*'}
                <Button small aria-label="Override {name}" onclick={() => (overriding = { called: name, from: spec })}>
                  Override…
                </Button>
              {/if}
            </div>
            <p class="muted"><Description text={description} /></p>
            <details><summary>Policy document</summary><YamlView value={spec} /></details>
          </div>
        {/each}
      </div>
    {/snippet}
  </Loaded>
</Card>

{#if overriding}<ResourceDialog kinds="policies" {...overriding} onclose={() => (overriding = undefined)} />{/if}

<style>
  summary {
    padding: 3px 0;
  }
</style>
