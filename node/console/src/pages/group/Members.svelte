<!-- @component The counts, charts and devices of a group. -->
<script lang="ts">
  import { untrack } from 'svelte';
  import { MediaQuery } from 'svelte/reactivity';
  import { OPERATIONS } from '$lib/device/operations';
  import { countStates, total } from '$lib/fleet';
  import { load } from '$lib/load.svelte';
  import DeviceStats from '$lib/parts/DeviceStats.svelte';
  import PartialDataWarning from '$lib/parts/PartialDataWarning.svelte';
  import { term } from '$lib/query';
  import { router } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Card, Empty, Loaded, Problem } from '$lib/ui';
  import { DEFAULT_COLUMNS, PHONE_COLUMNS, selectColumns } from '../devices/columns';
  import { DeviceList } from '../devices/list.svelte';
  import { Selection } from '../devices/selection.svelte';
  import SelectionBar from '../devices/SelectionBar.svelte';
  import Table from '../devices/Table.svelte';
  import Charts from './Charts.svelte';

  let { name, isDynamic }: { name: string; isDynamic: boolean } = $props();

  const isNarrow = new MediaQuery('max-width: 760px');
  const columns = $derived(selectColumns(isNarrow.current ? PHONE_COLUMNS : DEFAULT_COLUMNS));
  const q = $derived(term('group', name));
  let list = $derived(new DeviceList({ q, sort: router.param('sort') || undefined }));
  const maySelect = $derived(OPERATIONS.some(({ permission }) => session.may(...permission)));
  const selection = $derived(maySelect ? new Selection() : undefined);

  const states = load(
    (signal) => {
      untrack(() => (list.isRead || list.error) && list.refresh());
      return countStates(q, signal);
    },
    { on: ['presence', 'attributes', 'deleted'], every: 15, pace: 5 },
  );
  const size = $derived(states.value?.missing.length === 0 ? total(states.value.counts) : undefined);

  $effect(() => {
    const current = list;
    return () => current.close();
  });

  function restart() {
    list = new DeviceList(list.filter);
    states.reload();
  }
</script>

<Loaded of={states}>
  {#snippet children({ counts, missing })}
    <PartialDataWarning shards={missing} />
    <DeviceStats {counts} query={q} {missing} />
    {#if size !== 0}<Charts {q} />{/if}
  {/snippet}
</Loaded>

<div class="stack toolbar">
  {#if !selection?.ids.size}<h2>Devices</h2>{/if}
  {#if selection}<SelectionBar {selection} group={isDynamic ? undefined : name} onchange={restart} />{/if}
</div>
<Problem error={list.error} retry={states.reload} />
{#if list.rows.length > 0 || !(list.isRead || list.error)}
  <Table {list} {columns} {selection} total={size} />
{:else if size === 0}
  <Card>
    <Empty title="No devices in this group">
      <p>
        {#if isDynamic}No device matches its query.
        {:else}Select rows under <a href="/devices">Devices</a>, and then select Add to group.{/if}
      </p>
    </Empty>
  </Card>
{/if}

<style>
  /* The rows must not move when the selection bar replaces the heading. */
  .toolbar {
    justify-content: center;
    min-height: 22px;
  }
</style>
