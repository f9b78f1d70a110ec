<!-- @component Activates a version for all devices of a configuration at once. -->
<script lang="ts">
  import { catalog, type Resource } from '$lib/catalog';
  import { load } from '$lib/load.svelte';
  import { toast } from '$lib/toast.svelte';
  import { Dialog, Diff } from '$lib/ui';
  import { activeVersion, targetQuery, type ConfigurationSpec } from '$lib/versions';
  import AffectedDevices from './AffectedDevices.svelte';
  import { confirmation, countDevices } from '../dry-run';

  interface Props {
    resource: Resource<ConfigurationSpec>;
    version: string;
    ondone: () => void;
    onclose: () => void;
  }

  let { resource, version, ondone, onclose }: Props = $props();

  const q = $derived(targetQuery(resource.spec));
  const trial = load((signal) => countDevices(q, signal));

  async function activate() {
    await catalog.merge('configurations', resource.name, { active: version }, { revision: resource.revision });
    toast(`Activated ${version}`);
    ondone();
  }
</script>

<Dialog
  title="Activate {version} of {resource.name}"
  submit="Activate"
  disabled={trial.loading}
  confirm={confirmation(trial.value)}
  onsubmit={activate}
  {onclose}
>
  <p>
    All devices of this configuration receive the version immediately, without stages or gates. If you manage the
    configuration in a file, also set <code>active: {version}</code> in that file.
  </p>
  <Diff before={resource.spec.versions[activeVersion(resource.spec)]} after={resource.spec.versions[version]} />
  <AffectedDevices {trial} />
</Dialog>
