<!-- @component The progress of a batch, and each device that it did not change. Unmounting stops the batch. -->
<script lang="ts">
  import { csvLine, download } from '../download';
  import { count, plural } from '../format';
  import Description from '../parts/Description.svelte';
  import { Button, Card, Status } from '../ui';
  import type { Batch } from './batch.svelte';

  /** `done` is the action in the past tense, such as "Deleted". */
  let { batch, done }: { batch: Batch; done: string } = $props();

  const SHOWN_MAX = 20;
  const groups = $derived(
    ['failed', 'not attempted', 'skipped']
      .map((result) => ({ result, items: batch.exceptions.filter((one) => one.result === result) }))
      .filter(({ items }) => items.length > 0),
  );
  const exceptions = $derived(groups.flatMap(({ items }) => items));

  $effect(() => {
    const current = batch;
    return () => current.stop();
  });

  function save() {
    const lines = exceptions.map(({ id, result, reason }) => csvLine([id, result, reason]));
    download('report.csv', ['\uFEFF', csvLine(['id', 'result', 'reason']), ...lines], 'text/csv');
  }
</script>

<p class="notice {groups.length > 0 ? 'warn' : 'info'}" role="status" aria-busy={batch.isRunning}>
  <strong>{done} {count(batch.succeeded)} of {plural(batch.total, 'device')}.</strong>
  {groups.map(({ result, items }) => `${count(items.length)} ${result}.`).join(' ')}
</p>
{#if batch.isRunning}
  <div class="row">
    <progress class="grow" aria-label="Progress" max={batch.total} value={batch.succeeded + exceptions.length}
    ></progress>
    <Button onclick={() => batch.stop()}>Stop</Button>
  </div>
{/if}
{#if exceptions.length > 0}
  <Card flush>
    <table class="table" aria-label="Report">
      <thead><tr><th>Device</th><th>Result</th><th>Reason</th></tr></thead>
      <tbody>
        {#each exceptions.slice(0, SHOWN_MAX) as { id, result, reason } (id)}
          <tr>
            <th scope="row"><span class="truncate" title={id}>{id}</span></th>
            <td><Status tone={result === 'failed' ? 'bad' : 'idle'} label={result} /></td>
            <td><bdi><Description text={reason} /></bdi></td>
          </tr>
        {/each}
      </tbody>
    </table>
  </Card>
  <div class="row">
    <Button small icon="download" disabled={batch.isRunning} onclick={save}>Download report</Button>
    {#if exceptions.length > SHOWN_MAX}
      <span class="muted">The report lists all {count(exceptions.length)} devices.</span>
    {/if}
  </div>
{/if}
