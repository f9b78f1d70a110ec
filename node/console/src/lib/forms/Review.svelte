<!-- @component The last step before a save: the differences, and the number of affected devices. -->
<script lang="ts">
  import type { Resource, Spec } from '../catalog';
  import type { Impact } from '../impact';
  import { load } from '../load.svelte';
  import AffectedDevices from '../parts/AffectedDevices.svelte';
  import Warnings from '../parts/Warnings.svelte';
  import { confirmation, countDevices } from '../dry-run';
  import { Dialog, Diff } from '../ui';
  import { STORED_SECRET } from './schema';

  interface Props {
    before?: Resource;
    /** The spec that the user entered. */
    spec: Spec;
    /** The result of the dry run. */
    after: Resource;
    impact?: Impact;
    isLiveRollout: boolean;
    onsubmit: () => unknown;
    onclose: () => void;
  }

  let { before, spec, after, impact, isLiveRollout, onsubmit, onclose }: Props = $props();

  const trial = load(async (signal) => {
    if (isLiveRollout) return after.device_count ?? null;
    return impact ? countDevices(impact.query, signal) : 0;
  });
  // The node redacts old and new secrets to the same placeholder.
  const shown = $derived(
    Object.entries(after.spec).map(([name, value]) => [
      name,
      value === STORED_SECRET && (spec[name] ?? value) !== value ? 'new secret' : value,
    ]),
  );
</script>

<Dialog
  wide
  title="{before ? 'Change' : 'Create'} {after.name}"
  submit={before ? 'Save' : 'Create'}
  disabled={trial.value === undefined}
  confirm={confirmation(trial.value)}
  {onsubmit}
  {onclose}
>
  <Diff before={before?.spec} after={Object.fromEntries(shown)} />
  {#snippet notices()}
    {#if impact}<p>{impact.effect}</p>{/if}
    {#if impact || isLiveRollout}<AffectedDevices {trial} atMost={!isLiveRollout} />{/if}
    <Warnings warnings={after.warnings} />
  {/snippet}
</Dialog>
