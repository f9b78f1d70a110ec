<script lang="ts">
  import { untrack } from 'svelte';
  import { catalog, type Resource } from '$lib/catalog';
  import DocumentEditor from '$lib/forms/DocumentEditor.svelte';
  import { toast } from '$lib/toast.svelte';
  import { Dialog, Field } from '$lib/ui';
  import { activeVersion, nextVersion, versions, type ConfigurationSpec } from '$lib/versions';

  let {
    resource,
    ondone,
    onclose,
  }: { resource: Resource<ConfigurationSpec>; ondone: () => void; onclose: () => void } = $props();

  const { name, spec, revision } = untrack(() => resource);
  let version = $state(nextVersion(spec));
  const latest = spec.versions[versions(spec)[0] ?? ''] ?? {};
  let content = $state.raw<object>(latest);
  let error = $state.raw<Error>();

  async function add() {
    const all = { ...spec.versions, [version.trim()]: content };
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

<Dialog
  wide
  title="New version of {name}"
  submit="Add version"
  disabled={Boolean(error)}
  changed={content !== latest || version !== nextVersion(spec) || Boolean(error)}
  onsubmit={add}
  {onclose}
>
  <Field
    label="Version"
    hint="Devices receive the version only when you roll it out or activate it. You cannot edit a version later."
  >
    <input bind:value={version} required spellcheck="false" autocapitalize="off" />
  </Field>
  <DocumentEditor label="Content" bind:value={content} bind:error />
</Dialog>
