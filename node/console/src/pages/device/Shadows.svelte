<script lang="ts">
  import { api, ok } from '$lib/api';
  import { load } from '$lib/load.svelte';
  import { router } from '$lib/router.svelte';
  import { Button, Dialog, Field, Loaded, Problem } from '$lib/ui';
  import { CLASSIC, readShadow } from './shadow';
  import ShadowEditor from './ShadowEditor.svelte';

  let { id, mayWrite }: { id: string; mayWrite: boolean } = $props();
  const name = $derived(router.param('shadow') || CLASSIC);
  let fresh = $state<string>();

  const names = load(
    (signal) =>
      ok(api.GET('/api/v1/devices/{id}/shadows', { params: { path: { id }, query: { limit: 1000 } }, signal })),
    { on: ['shadow'] },
  );
  const shadow = load((signal) => readShadow(id, name, signal), { on: ['shadow'] });
</script>

<div class="row">
  <select aria-label="Shadow" value={name} onchange={(event) => router.set({ shadow: event.currentTarget.value })}>
    {#each new Set([CLASSIC, ...(names.value?.items ?? []), name]) as one (one)}
      <option value={one}>{one === CLASSIC ? 'Classic shadow' : one}</option>
    {/each}
  </select>
  <span class="muted grow">
    {#if shadow.value}{shadow.value.version > 0 ? `Version ${shadow.value.version}` : 'Not created yet'}{/if}
  </span>
  {#if mayWrite}<Button icon="plus" onclick={() => (fresh = '')}>Named shadow</Button>{/if}
</div>
<Problem error={names.error} />
<Loaded of={shadow}>
  {#snippet children(value)}
    {#key name}<ShadowEditor {id} {mayWrite} {name} shadow={value} onchange={shadow.reload} />{/key}
  {/snippet}
</Loaded>

{#if fresh !== undefined}
  <Dialog
    title="New named shadow"
    submit="Open"
    onsubmit={() => router.set({ shadow: fresh })}
    onclose={() => (fresh = undefined)}
  >
    <Field
      label="Name"
      hint="Up to 64 letters, digits, colons, dashes and underscores. Umbel creates the shadow when you first save it."
    >
      <input required pattern={'[a-zA-Z0-9:_\\-]{1,64}'} bind:value={fresh} />
    </Field>
  </Dialog>
{/if}
