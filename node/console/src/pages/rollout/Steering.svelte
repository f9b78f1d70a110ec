<!-- @component The orders that a rollout takes in its present state. -->
<script lang="ts">
  import { action } from '$lib/action.svelte';
  import { api, ok } from '$lib/api';
  import { sum, type RolloutStatus } from '$lib/rollouts';
  import { Button, Dialog, Field, Problem } from '$lib/ui';

  let { status, onchange }: { status: RolloutStatus; onchange: () => void } = $props();

  type Order = 'start' | 'pause' | 'resume' | 'advance' | 'abort' | 'rollback';

  const ASKED = {
    start: ['Start', 'The first stage begins now.'],
    advance: ['Advance', 'The next stage begins now, whatever its gate says.'],
    abort: ['Abort', 'Devices that have not got it will not get it. The others keep it. It cannot be resumed.'],
    rollback: [
      'Roll back',
      'Each device that it reached gets back what it had, without the rate limit. It cannot be resumed.',
    ],
  } as const;

  let asked = $state<keyof typeof ASKED>();
  let reason = $state('');
  let force = $state(false);

  const is = (...states: string[]) => states.includes(status.state);
  const isReversible = $derived(['configuration', 'shadow', 'edit'].includes(status.action));
  const isForMany = $derived(!status.counts || sum(status.counts) > 1);

  async function send(order: Order) {
    const body = { reason: reason.trim() || undefined, force: (order === 'abort' && force) || undefined };
    await ok(api.POST(`/api/v1/rollouts/{name}/${order}`, { params: { path: { name: status.name } }, body }));
    reason = '';
    onchange();
  }

  // Stopping has to be one press, and resuming judges the gate anew: neither asks.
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
    title="{ASKED[order][0]} {status.name}"
    submit={ASKED[order][0]}
    danger={isFinal}
    confirm={isFinal && isForMany ? ASKED[order][0].toLowerCase() : undefined}
    onsubmit={() => send(order)}
    onclose={() => (asked = undefined)}
  >
    <p>{ASKED[order][1]}</p>
    <Field label="Reason" hint="For its history. May be empty."><input bind:value={reason} maxlength="256" /></Field>
    {#if order === 'abort'}<label class="row">
        <input type="checkbox" bind:checked={force} /> Also cancel what devices are working on
      </label>{/if}
  </Dialog>
{/if}
