<!-- @component The actions that are available in a rollout's current state. -->
<script lang="ts">
  import { untrack } from 'svelte';
  import { action } from '$lib/action.svelte';
  import { api, ok } from '$lib/api';
  import { catalog } from '$lib/catalog';
  import { load } from '$lib/load.svelte';
  import AffectedDevices from '$lib/parts/AffectedDevices.svelte';
  import { rolloutName, sum, type RolloutStatus } from '$lib/rollouts';
  import { confirmation } from '$lib/dry-run';
  import { Button, Dialog, Field, Problem } from '$lib/ui';

  let { status, spec, onchange }: { status: RolloutStatus; spec: object; onchange: () => void } = $props();

  type RolloutAction = 'start' | 'pause' | 'resume' | 'advance' | 'abort' | 'rollback' | 'skip';

  const CONFIRMATIONS = {
    skip: [
      'Skip absent devices',
      'Cancels the change for released devices that are offline or have never connected. The rollout then continues.',
    ],
    start: ['Start', 'The first stage starts immediately.'],
    advance: ['Advance', 'The next stage starts immediately, even if the conditions of its gate are not met.'],
    abort: [
      'Abort',
      'The rollout stops. Devices that have already received the change keep it. You cannot resume an aborted rollout.',
    ],
    rollback: [
      'Roll back',
      'Each changed device returns to its previous state, without the rate limit. You cannot resume the rollout afterwards.',
    ],
  } as const;

  let asked = $state<keyof typeof CONFIRMATIONS>();
  let reason = $state('');
  let force = $state(false);

  const is = (...states: string[]) => states.includes(status.state);
  const isReversible = $derived(['configuration', 'shadow', 'edit'].includes(status.action));
  const isWaiting = $derived(sum(status.counts ?? {}, ['queued', 'sent']) > 0);
  const isForMany = $derived(!status.counts || sum(status.counts) > 1);

  async function affected(order: RolloutAction, signal: AbortSignal): Promise<number | null> {
    if (order !== 'start')
      return status.counts ? sum(status.counts, order === 'skip' ? ['queued', 'sent'] : undefined) : null;
    // A draft has no executions yet, so a dry run of a copy counts its targets.
    const copy = catalog.create('rollouts', rolloutName('count', Date.now()), spec, { dryRun: true, signal });
    return (await copy.catch(() => undefined))?.device_count ?? null;
  }

  const trial = load(async (signal) => {
    const order = asked;
    return order ? untrack(() => affected(order, signal)) : null;
  });

  async function send(chosen: RolloutAction) {
    const order = chosen === 'skip' ? 'resume' : chosen;
    const body = {
      reason: reason.trim() || undefined,
      force: (order === 'abort' && force) || undefined,
      skip_absent: chosen === 'skip' || undefined,
    };
    await ok(api.POST(`/api/v1/rollouts/{name}/${order}`, { params: { path: { name: status.name } }, body }));
    onchange();
  }

  /** Pause and Resume have no dialog, so they must not send the input of an earlier one. */
  function close() {
    [asked, reason, force] = [undefined, '', false];
  }

  // Pause must take one click, and resume evaluates the gate again, so neither asks for confirmation.
  const direct = action(send);
</script>

{#if is('draft', 'scheduled')}<Button variant="primary" icon="play" onclick={() => (asked = 'start')}>
    Start…
  </Button>{/if}
{#if is('running', 'paused')}
  <Button
    icon={is('running') ? 'pause' : 'play'}
    pending={direct.pending}
    onclick={() => direct.run(is('running') ? 'pause' : 'resume')}
  >
    {is('running') ? 'Pause' : 'Resume'}
  </Button>
  {#if status.stage < status.stages}<Button icon="next" onclick={() => (asked = 'advance')}>Advance…</Button>{/if}
  {#if isWaiting}<Button onclick={() => (asked = 'skip')}>Skip absent…</Button>{/if}
{/if}
{#if is('running', 'paused', 'scheduled', 'rolling_back')}<Button onclick={() => (asked = 'abort')}>Abort…</Button>{/if}
{#if isReversible && status.stage > 0 && is('running', 'paused', 'aborting', 'aborted', 'done')}
  <Button variant="danger" icon="undo" onclick={() => (asked = 'rollback')}>Roll back…</Button>
{/if}
<Problem error={direct.error} />

{#if asked}
  {const order = $derived(asked)}
  {const isFinal = $derived(order === 'abort' || order === 'rollback')}
  <Dialog
    title="{CONFIRMATIONS[order][0]} {status.name}"
    submit={CONFIRMATIONS[order][0]}
    danger={isFinal}
    confirm={isFinal && isForMany
      ? CONFIRMATIONS[order][0].toLowerCase()
      : order === 'start'
        ? confirmation(trial.value)
        : undefined}
    disabled={trial.loading}
    onsubmit={() => send(order)}
    onclose={close}
  >
    <p>{CONFIRMATIONS[order][1]}</p>
    <AffectedDevices {trial} atMost={order !== 'start'} />
    <!-- A skip adds no history entry unless it also resumes the rollout. -->
    {#if order !== 'skip' || is('paused')}
      <Field label="Reason" hint="Optional. Shown in the rollout's history.">
        <input bind:value={reason} maxlength="256" />
      </Field>{/if}
    {#if order === 'abort'}<label class="row">
        <input type="checkbox" bind:checked={force} /> Also cancel executions that are in progress
      </label>{/if}
  </Dialog>
{/if}
