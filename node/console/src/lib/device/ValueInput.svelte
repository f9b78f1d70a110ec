<!-- @component A text input for a device field. It suggests the values that the catalog defines or devices use. -->
<script lang="ts">
  import { api, ok } from '../api';
  import { catalog } from '../catalog';
  import { load } from '../load.svelte';
  import { session } from '../session.svelte';

  let { field, value = $bindable() }: { field: string; value: string | undefined } = $props();

  const COUNTABLE = ['type', 'site', 'region', 'zone', 'groups'];
  const KINDS: Partial<Record<string, string>> = { type: 'types', site: 'sites', groups: 'groups' };
  const list = $props.id();

  const used = load(async (signal) => {
    if (!COUNTABLE.includes(field)) return [];
    const params = { query: { by: field === 'groups' ? 'group' : field, limit: 1000 } };
    return (await ok(api.GET('/api/v1/devices/counts', { params, signal }))).items.map((item) => item.value);
  });
  const defined = load(async (signal) => {
    const kinds = KINDS[field];
    return kinds && session.may(kinds) ? catalog.all(kinds, signal) : [];
  });
  const options = $derived.by(() => {
    const resources = defined.value ?? [];
    // A device cannot be added to a dynamic group or a deprecated type.
    const closed = new Set(resources.filter(({ spec }) => spec.query || spec.deprecated).map(({ name }) => name));
    const names = [...(used.value ?? []), ...resources.map(({ name }) => name)].filter((name) => !closed.has(name));
    // The index ignores case, so the catalog's spelling wins.
    return new Map(names.map((name) => [name.toLowerCase(), name]));
  });
</script>

<input bind:value {list} autocomplete="off" autocapitalize="off" spellcheck="false" />
<datalist id={list}>
  {#each options as [key, name] (key)}<option value={name}></option>{/each}
</datalist>
