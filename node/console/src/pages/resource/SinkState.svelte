<!-- @component A sink's status and its dead letters. -->
<script lang="ts">
  import { action } from '$lib/action.svelte';
  import { api, ok } from '$lib/api';
  import { bytes, duration, partialCount, UNKNOWN, plural } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import PartialDataWarning from '$lib/parts/PartialDataWarning.svelte';
  import { session } from '$lib/session.svelte';
  import { sinkState } from '$lib/sinks';
  import { toast } from '$lib/toast.svelte';
  import { Button, Card, Dialog, Loaded, Problem, Status, Time } from '$lib/ui';

  let { name }: { name: string } = $props();

  const path = $derived({ name });
  const sink = load((signal) => ok(api.GET('/api/v1/sinks/{name}', { params: { path }, signal })), {
    on: ['catalog'],
    every: 5,
  });
  const refused = $derived(sink.value?.status?.dead_letters ?? 0);
  const letters = load(async (signal) =>
    refused > 0
      ? ok(api.GET('/api/v1/sinks/{name}/dead-letters', { params: { path, query: { limit: 10 } }, signal }))
      : undefined,
  );
  let isDiscarding = $state(false);

  const retry = action(async () => {
    const done = await ok(api.POST('/api/v1/sinks/{name}/dead-letters/retry', { params: { path } }));
    const missing = done.missing_nodes.length > 0 ? `. No response from node ${done.missing_nodes.join(', ')}` : '';
    toast(`${plural(done.count, 'message')} queued for retry${missing}`);
    sink.reload();
  });

  async function discard() {
    await ok(api.DELETE('/api/v1/sinks/{name}/dead-letters', { params: { path } }));
    sink.reload();
  }
</script>

<Card title="State">
  <Loaded of={sink}>
    {#snippet children({ status })}
      {#if status}
        <dl class="facts">
          <dt>State</dt>
          <dd><Status {...sinkState(status)} /></dd>
          <dt>Queued</dt>
          <dd>
            {partialCount(status.waiting, status.missing_nodes)}{#if status.missing_nodes.length === 0}, {bytes(
                status.waiting_bytes,
              )} of {bytes(status.spool_bytes_max)}{/if}
          </dd>
          <dt>Lag</dt>
          <dd>{status.missing_nodes.length > 0 ? UNKNOWN : duration(status.lag_seconds * 1000)}</dd>
          <dt>Delivered</dt>
          <dd>{partialCount(status.delivered, status.missing_nodes)}</dd>
          <dt>Dropped</dt>
          <dd>
            <span class={{ 'bad toned': status.dropped > 0 }}>
              {partialCount(status.dropped, status.missing_nodes)}
            </span>
            {#if status.dropped > 0}<p class="muted">
                The sink lost these records, for example because its spool was full or the change log reached <code>
                  changes.max_size
                </code>. The log of the node names the cause.
              </p>{/if}
          </dd>
          {#if status.last_error}
            <dt>Last error</dt>
            <dd>
              {status.last_error.detail}
              <span class="muted">node {status.last_error.node}, <Time at={status.last_error.at} /></span>
            </dd>
          {/if}
        </dl>
        <PartialDataWarning nodes={status.missing_nodes} />
      {:else}<p class="muted">Status unavailable.</p>{/if}
    {/snippet}
  </Loaded>
</Card>

{#if refused > 0}
  <Card title={plural(refused, 'dead letter')}>
    {#snippet actions()}
      {#if session.may('sinks', 'write')}<Button small pending={retry.pending} onclick={() => retry.run()}>
          Retry
        </Button>{/if}
      {#if session.may('sinks', 'delete')}<Button small variant="danger" onclick={() => (isDiscarding = true)}>
          Discard…
        </Button>{/if}
    {/snippet}
    <div class="stack tight">
      <Problem error={retry.error ?? letters.error} />
      <PartialDataWarning nodes={letters.value?.missing_nodes} />
      {#each letters.value?.items ?? [] as letter, at (at)}
        <details>
          <summary>{letter.reason} <span class="muted"><Time at={letter.at} /></span></summary>
          <pre class="muted">{letter.topic}</pre>
          <pre>{letter.payload}</pre>
        </details>
      {/each}
    </div>
  </Card>
{/if}

{#if isDiscarding}
  <Dialog
    title="Discard dead letters"
    submit="Discard"
    danger
    confirm={name}
    onsubmit={discard}
    onclose={() => (isDiscarding = false)}
  >
    <p>The sink will never deliver these messages. This cannot be undone.</p>
  </Dialog>
{/if}

<style>
  summary {
    padding: 3px 0;
    overflow-wrap: anywhere;
  }

  details:not([open]) summary {
    overflow: hidden;
    text-overflow: ellipsis;
    white-space: nowrap;
  }
</style>
