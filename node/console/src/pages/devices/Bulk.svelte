<!-- @component Applies one change to all devices of a query, as a rollout. -->
<script lang="ts">
  import { catalog } from '$lib/catalog';
  import { clock } from '$lib/clock.svelte';
  import EditFields from '$lib/device/EditFields.svelte';
  import { EDITS, toPatch, type EditInput } from '$lib/device/edits';
  import AffectedDevices from '$lib/parts/AffectedDevices.svelte';
  import { rolloutName } from '$lib/rollouts';
  import { link, router } from '$lib/router.svelte';
  import { confirmation, dryRun } from '$lib/dry-run';
  import { Dialog } from '$lib/ui';

  let { query, onclose }: { query: string; onclose: () => void } = $props();

  const CHOICES = {
    ...EDITS,
    command: { label: 'Send a command', fields: ['Command'], patch: (name: string) => ({ name }) },
  };

  const opened = clock.now;
  let input = $state<EditInput>({ key: 'tag', values: [] });
  const name = $derived(rolloutName(input.key, opened));
  const spec = $derived.by(() => {
    const change = toPatch(CHOICES, input);
    const action = input.key === 'command' ? { command: change } : { edit: change };
    return change && { targets: { query: query || '*' }, action };
  });
  const trial = dryRun(
    () => name,
    () => spec,
  );

  async function start() {
    if (!spec) return;
    await catalog.create('rollouts', name, spec);
    router.go(link.rollout(name));
  }
</script>

<Dialog
  title="Change devices"
  submit="Apply"
  disabled={trial.value === undefined || trial.value === 0}
  confirm={confirmation(trial.value)}
  onsubmit={start}
  {onclose}
>
  <p>This applies to all devices that match <code>{query || '*'}</code>, including those that are not on the screen.</p>
  <EditFields edits={CHOICES} bind:input />
  <AffectedDevices {trial} />
  <p class="muted">
    To change the configuration, or to start with a few devices, <a
      href="/rollouts?new=1&q={encodeURIComponent(query)}"
    >
      create a staged rollout
    </a>.
  </p>
</Dialog>
