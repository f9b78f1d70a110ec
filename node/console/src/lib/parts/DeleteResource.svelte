<script lang="ts">
  import { ApiError, type Dependent } from '../api';
  import { catalog, type Spec } from '../catalog';
  import { impactOf } from '../impact';
  import { nounOf } from '../kinds';
  import { load } from '../load.svelte';
  import { session } from '../session.svelte';
  import { toast } from '../toast.svelte';
  import { countDevices } from '../dry-run';
  import { Button, Dialog } from '../ui';
  import Dependents from './Dependents.svelte';
  import AffectedDevices from './AffectedDevices.svelte';

  interface Props {
    kinds: string;
    name: string;
    /** The current spec, for counting the affected devices. */
    spec?: Spec;
    small?: boolean;
    ondone: () => void;
  }

  let { kinds, name, spec, small, ondone }: Props = $props();

  const CONSEQUENCES: Record<string, string> = {
    users: 'This also deletes the user’s tokens and ends the user’s sessions.',
    tokens: 'Programs that use this token lose access immediately.',
    rollouts: 'This also deletes the rollout’s executions, so you can no longer roll it back. Devices keep the change.',
    configurations: 'Devices keep the last configuration that they received.',
    authorities: 'Nodes stop trusting certificates from this CA, unless their own configuration file lists the CA.',
    groups: 'Devices that were added individually stay in the group until you remove them.',
    sinks: 'The sink’s queued messages are discarded.',
  };
  let isOpen = $state(false);
  /** Set after the node has rejected the deletion. The next attempt then forces it. */
  let dependents = $state.raw<Dependent[]>([]);
  const force = $derived(dependents.length > 0);
  const affected = $derived(isOpen && spec && impactOf(kinds, name, spec)?.query);
  const trial = load(async (signal) => (affected ? countDevices(affected, signal) : null));

  async function remove() {
    try {
      await catalog.remove(kinds, name, { force });
    } catch (error) {
      if (force || !(error instanceof ApiError) || error.dependents.length === 0) throw error;
      dependents = error.dependents;
      return false;
    }
    toast(`Deleted ${nounOf(kinds)} ${name}`);
    ondone();
    return true;
  }
</script>

{#if session.may(kinds, 'delete')}
  {#if small}
    <Button
      small
      variant="quiet"
      icon="trash"
      aria-label="Delete {name}"
      title="Delete"
      onclick={() => (isOpen = true)}
    />
  {:else}
    <Button variant="danger" onclick={() => (isOpen = true)}>Delete…</Button>
  {/if}
{/if}

{#if isOpen}
  <!-- A new dialog asks for the name again, so that a second Enter cannot force the deletion. -->
  {#key force}<Dialog
      title="Delete {nounOf(kinds)} {name}"
      submit={force ? 'Delete anyway' : 'Delete'}
      danger
      confirm={name}
      onsubmit={remove}
      onclose={() => ([isOpen, dependents] = [false, []])}
    >
      {#if force}<Dependents noun={nounOf(kinds)} {dependents} />{/if}
      <p>This cannot be undone. {CONSEQUENCES[kinds]}</p>
      {#if affected}<AffectedDevices {trial} atMost />{/if}
    </Dialog>{/key}
{/if}
