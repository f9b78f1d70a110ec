<script lang="ts">
  import { request } from '$lib/api';
  import { load } from '$lib/load.svelte';
  import { router } from '$lib/router.svelte';
  import { Button, Card, Loaded, Status, Time } from '$lib/ui';
  import PartialDataWarning from '$lib/parts/PartialDataWarning.svelte';
  import { readFields } from '../telemetry/subject';
  import { describeEntry, type TimelinePage } from './timeline';

  let { id }: { id: string } = $props();
  const KINDS = {
    '': 'All entries',
    presence: 'Presence',
    configuration: 'Configuration',
    execution: 'Commands and rollouts',
    error: 'Errors',
    event: 'Events',
    registry: 'Edits',
  };
  const kind = $derived(router.param('kind'));
  const cursor = $derived(router.param('before'));

  const fields = load((signal) => readFields(id, signal), { on: ['catalog', 'attributes'] });
  const page = load(
    (signal) =>
      request<TimelinePage>('GET', `/api/v1/devices/${encodeURIComponent(id)}/timeline`, {
        query: { kind, cursor, limit: 8 },
        signal,
      }),
    // Also poll, because the history is written shortly after the event.
    { on: ['presence', 'execution', 'attributes'], every: 5 },
  );
</script>

<Card title="Timeline">
  {#snippet actions()}
    <select
      aria-label="Entry type"
      value={kind}
      onchange={(event) => router.set({ kind: event.currentTarget.value, before: null })}
    >
      {#each Object.entries(KINDS) as [value, label] (value)}<option {value}>{label}</option>{/each}
    </select>
  {/snippet}
  <div class="stack tight">
    <Loaded of={page}>
      {#snippet children({ items, missing_nodes, lost_nodes })}
        <PartialDataWarning nodes={missing_nodes} lost={lost_nodes} />
        {#if items.length === 0}<p class="muted">No entries found.</p>{/if}
        <ol>
          {#each items as entry, index (index)}
            {const { tone, text } = $derived(describeEntry(entry, fields.value))}
            <li>
              <Status {tone} label={entry.kind} bare />
              <bdi class="grow">{text}</bdi>
              <span class="muted nowrap"><Time at={entry.at} /></span>
            </li>
          {/each}
        </ol>
      {/snippet}
    </Loaded>
    {#if cursor || page.value?.next}
      <div class="row">
        <Button small disabled={!cursor} onclick={() => router.set({ before: null }, { push: true })}>Latest</Button>
        <Button
          small
          disabled={page.value && !page.value.next}
          onclick={() => page.value?.next && router.set({ before: page.value.next }, { push: true })}
        >
          Earlier
        </Button>
      </div>
    {/if}
  </div>
</Card>

<style>
  ol {
    padding: 0;
  }

  li {
    display: flex;
    align-items: baseline;
    gap: 10px;
    padding: 3px 0;
    overflow-wrap: anywhere;
  }

  bdi {
    text-align: left;
  }
</style>
