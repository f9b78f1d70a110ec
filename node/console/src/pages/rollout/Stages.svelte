<!-- @component The progress of each stage, and the gate before it. -->
<script lang="ts">
  import { count } from '$lib/format';
  import { FAILURES, describeGate, stageSizes, sum, type RolloutStatus, type Stage } from '$lib/rollouts';
  import { Status, type Tone } from '$lib/ui';

  let { stages, status }: { stages: Stage[]; status: RolloutStatus } = $props();

  const sizes = $derived(status.counts && sum(status.counts) > 0 ? stageSizes(stages, status.counts) : undefined);
  const isLive = $derived(status.state === 'running' || status.state === 'paused');
  const hasFailures = $derived(sum(status.counts ?? {}, FAILURES) > 0);
  const isStoppedByGate = $derived(status.state === 'paused' && status.history.at(-1)?.by === '$umbel');

  function tone(number: number): Tone {
    if (number > status.stage || status.state.startsWith('roll')) return 'idle';
    if (number < status.stage) return 'ok';
    if (status.state === 'running') return hasFailures ? 'warn' : 'info';
    return hasFailures ? (isStoppedByGate ? 'bad' : 'warn') : 'ok';
  }

  function gate(number: number): { tone: Tone; label: string } {
    if (number <= status.stage) return { tone: 'ok', label: 'Gate passed' };
    if (!isLive || number > status.stage + 1) return { tone: 'idle', label: 'Gate' };
    return isStoppedByGate ? { tone: 'warn', label: 'Paused at this gate' } : { tone: 'info', label: 'Next gate' };
  }
</script>

<ol aria-label="Stages">
  {#each stages as stage, at (at)}
    {const devices = $derived(sizes?.[at])}
    {const hasBegun = $derived(at < status.stage)}
    {const released = $derived(hasBegun ? (devices?.released ?? 0) : 0)}
    <li aria-current={isLive && at + 1 === status.stage ? 'step' : undefined}>
      <div class="row head">
        <strong>
          Stage {at + 1}
          {#if String(stage.size).endsWith('%') || !devices}<span class="muted">up to {stage.size}</span>{/if}
        </strong>
        {#if devices}<span class="muted num">{count(released)} of {count(devices.size)}</span>{/if}
      </div>
      {#if status.counts || !hasBegun}
        <div class="track {tone(at + 1)}">
          <span style:width="{devices?.size ? (100 * released) / devices.size : hasBegun ? 100 : 0}%"></span>
        </div>
      {:else}
        <p class="muted">Progress unknown</p>
      {/if}
      {#if at > 0 || stage.gate}
        <Status {...gate(at + 1)} />
        <p class="muted">{describeGate(stage.gate).join(', ')}</p>
      {/if}
    </li>
  {/each}
</ol>

<style>
  ol {
    display: grid;
    grid-template-columns: repeat(auto-fit, minmax(min(100%, 150px), 1fr));
    gap: 16px 4px;
    padding: 0;
    list-style: none;
  }

  .head {
    justify-content: space-between;
    padding-right: 14px;
  }

  .head strong span {
    font-weight: 400;
  }

  .track {
    display: flex;
    height: 10px;
    margin: 6px 0 8px;
    overflow: hidden;
    border-radius: 3px;
    background: var(--border);
  }

  .track span {
    background: var(--tone-fill);
    transition: width 0.4s;
  }

  p {
    padding: 0 10px 0 15px;
    font-size: 0.75rem;
  }
</style>
