<script lang="ts">
  import { untrack } from 'svelte';
  import { catalog, type Resource } from '$lib/catalog';
  import { parseObject, pretty } from '$lib/json';
  import { toast } from '$lib/toast.svelte';
  import { Dialog, Field } from '$lib/ui';
  import JsonEditor from '$lib/ui/JsonEditor.svelte';
  import { activeVersion, nextVersion, versions, type ConfigurationSpec } from '$lib/versions';

  let {
    resource,
    ondone,
    onclose,
  }: { resource: Resource<ConfigurationSpec>; ondone: () => void; onclose: () => void } = $props();

  const { name, spec, revision } = untrack(() => resource);
  let version = $state(nextVersion(spec));
  let text = $state(pretty(spec.versions[versions(spec)[0] ?? '']));

  async function add() {
    const all = { ...spec.versions, [version.trim()]: parseObject(text, 'the version') };
    // Without `active`, all devices would receive the new version immediately.
    await catalog.replace(
      'configurations',
      name,
      { ...spec, active: activeVersion(spec), versions: all },
      { revision },
    );
    toast(`Added version ${version}`);
    ondone();
  }
</script>

<Dialog wide title="New version of {name}" submit="Add version" onsubmit={add} {onclose}>
  <Field
    label="Version"
    hint="Devices receive the version only when you roll it out or activate it. You cannot edit a version later."
  >
    <input bind:value={version} required spellcheck="false" autocapitalize="off" />
  </Field>
  <JsonEditor bind:value={text} label="Content" rows={12} />
</Dialog>
