<!-- @component Traces one device's MQTT activity on all nodes. The trace continues after the user leaves the page. -->
<script lang="ts">
  import { action } from '$lib/action.svelte';
  import { api, ApiError, ok, type Schemas } from '$lib/api';
  import { clock } from '$lib/clock.svelte';
  import { count, duration } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import { Button, Card, Loaded, Problem, Status, type Tone } from '$lib/ui';
  import PartialDataWarning from '$lib/parts/PartialDataWarning.svelte';
  import Payload from './Payload.svelte';

  type Entry = Schemas['TraceEntry'];

  let { id }: { id: string } = $props();
  const SHOWN_MAX = 500;
  const TONES: Partial<Record<Entry['event'], Tone>> = {
    connected: 'ok',
    refused: 'bad',
    dropped: 'warn',
    disconnected: 'warn',
    publish: 'info',
    deliver: 'info',
  };
  let payloads = $state(false);
  let before: Schemas['Trace'] | undefined;

  const trace = load(
    async (signal) => {
      const next = await ok(
        api.GET('/api/v1/devices/{id}/trace', { params: { path: { id }, query: { cursor: before?.cursor } }, signal }),
      );
      const earlier = next.started_at === before?.started_at ? (before?.items ?? []) : [];
      const all = { ...next, items: [...earlier, ...next.items].slice(-SHOWN_MAX) };
      if (!signal.aborted) before = all;
      return all;
    },
    { every: 1.5 },
  );
  const isOutOfReach = $derived(trace.error instanceof ApiError && [400, 404].includes(trace.error.status));
  const start = action(async () => {
    await ok(api.POST('/api/v1/devices/{id}/trace', { params: { path: { id } }, body: { duration: '5m', payloads } }));
    trace.reload();
  });
  const stop = action(async () => {
    await ok(api.DELETE('/api/v1/devices/{id}/trace', { params: { path: { id } } }));
    trace.reload();
  });
  const isRunning = $derived(trace.value?.running ?? false);
</script>

<Card title="Trace">
  {#snippet actions()}
    {#if isRunning && trace.value?.until}
      <Status
        tone="ok"
        label="recording for another {duration(Math.max(0, Date.parse(trace.value.until) - clock.now))}"
      />
    {:else if !isOutOfReach}
      <label><input type="checkbox" bind:checked={payloads} /> Include payloads</label>
    {/if}
    {#if trace.value?.items.length}<Button icon="download" href="/api/v1/devices/{encodeURIComponent(id)}/trace">
        JSON
      </Button>{/if}
    {#if !isOutOfReach}
      <Button
        variant={isRunning ? 'plain' : 'primary'}
        pending={start.pending || stop.pending}
        onclick={() => (isRunning ? stop : start).run()}
      >
        {isRunning ? 'Stop' : 'Trace for 5 minutes'}
      </Button>
    {/if}
  {/snippet}
  <div class="stack">
    <Problem error={start.error ?? stop.error} />
    <Loaded of={trace}>
      {#snippet children(value)}
        {#if value.started_at}<PartialDataWarning nodes={value.missing_nodes} />{/if}
        {#if value.items.length === 0}
          <p class="muted">
            {#if value.running}Waiting for device activity…
            {:else if value.started_at}The trace recorded no activity.
            {:else}A trace records the device's connections, subscriptions, messages and rejected requests on all nodes.{/if}
          </p>
        {:else}
          <ol aria-label="Trace entries, newest first">
            {#each value.items.toReversed() as entry (entry)}
              <li>
                <span class="muted mono" title="{clock.format(entry.at)}, node {entry.node}">
                  {clock.format(entry.at).slice(11, 19)}{entry.at.slice(19, 23)}
                </span>
                <Status tone={TONES[entry.event] ?? 'idle'} label={entry.event} />
                <div>
                  <p>
                    <bdi class="mono" dir="ltr">{entry.topic}</bdi>
                    <span class={{ muted: entry.topic && entry.event !== 'refused' }}>
                      {entry.detail}{entry.event === 'connected' ? ` on node ${entry.node}` : ''}
                    </span>
                  </p>
                  <Payload payload={entry.payload} />
                </div>
              </li>
            {/each}
          </ol>
          {#if value.items.length === SHOWN_MAX}<p class="muted">
              Showing the latest {count(SHOWN_MAX)} entries.
            </p>{/if}
        {/if}
      {/snippet}
    </Loaded>
  </div>
</Card>

<style>
  ol {
    padding: 0;
  }

  li {
    display: grid;
    grid-template-columns: 92px 104px minmax(0, 1fr);
    align-items: baseline;
    gap: 0 10px;
    padding: 4px 0;
    border-top: 1px solid var(--border);
  }

  input {
    vertical-align: -2px;
  }

  @media (max-width: 760px) {
    li > div {
      grid-column: 1 / -1;
    }
  }
</style>
