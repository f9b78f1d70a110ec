<script lang="ts">
  import { untrack } from 'svelte';
  import { MediaQuery } from 'svelte/reactivity';
  import { api, ok } from '$lib/api';
  import { partialCount, UNKNOWN } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import Missing from '$lib/parts/Missing.svelte';
  import { mistake } from '$lib/query';
  import { router } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Stored, isTexts } from '$lib/stored.svelte';
  import { Button, Card, Dialog, Empty, Page, Problem, QueryBar } from '$lib/ui';
  import Bulk from './Bulk.svelte';
  import { COLUMNS, ON_PHONES, USUAL, chosen } from './columns';
  import Export from './Export.svelte';
  import { DeviceList } from './list.svelte';
  import Table from './Table.svelte';
  import Views from './Views.svelte';

  const preferred = new Stored<string[] | null>('columns', null, isTexts);
  const isNarrow = new MediaQuery('max-width: 760px');
  const query = $derived(router.param('q'));
  const names = $derived(
    router.param('columns')
      ? router.param('columns').split(',')
      : (preferred.value ?? (isNarrow.current ? ON_PHONES : USUAL)),
  );
  const columns = $derived(chosen(names));
  const list = $derived(new DeviceList(query));
  let dialog = $state<'columns' | 'export' | 'bulk'>();
  const onclose = () => (dialog = undefined);

  // Each reload of the count also reloads the visible rows.
  const counted = load(
    (signal) => {
      const current = list;
      untrack(() => (current.isRead || current.error ? current.refresh() : current.show(0, 0)));
      return ok(api.GET('/api/v1/devices/count', { params: { query: { q: query || '*' } }, signal }));
    },
    { on: ['presence'], every: 15, pace: 5 },
  );

  $effect(() => {
    const current = list;
    return () => current.close();
  });

  function choose(next: string[]) {
    preferred.value = next;
    router.set({ columns: next.join(',') });
  }
</script>

<Page title="Devices">
  {#snippet meta()}
    <span class="muted" role="status">
      {#if counted.value}{const total = $derived(
          partialCount(counted.value.count, counted.value.missing_shards),
        )}{total === UNKNOWN ? 'Count unknown' : `${total}${query ? ' found' : ''}`}{:else if counted.error}Count
        unknown{/if}
    </span>
  {/snippet}
  {#snippet actions()}
    <Button
      icon="map"
      href="/map{query ? `?q=${encodeURIComponent(query)}` : ''}"
      aria-label="Show on the map"
      title="Show on the map"
    />
    <Button icon="columns" aria-label="Columns" title="Columns" onclick={() => (dialog = 'columns')} />
    <Button
      icon="download"
      aria-label="Export"
      title="Export"
      disabled={list.rows.length === 0}
      onclick={() => (dialog = 'export')}
    />
    {#if session.may('rollouts', 'write') && session.reach('devices', 'write') === '*'}
      <Button disabled={list.rows.length === 0} onclick={() => (dialog = 'bulk')}>Change all…</Button>
    {/if}
  {/snippet}

  <QueryBar value={query} error={list.error} onsubmit={(q) => router.set({ q }, { push: true })} />
  <Views />
  <Missing shards={counted.value?.missing_shards} />
  {#if list.error && !mistake(list.error.message)}<Problem error={list.error} retry={counted.reload} />{/if}

  {#if list.rows.length > 0}
    {#key list}<Table
        {list}
        {columns}
        total={counted.value?.missing_shards?.length ? undefined : counted.value?.count}
      />{/key}
  {:else if list.error}
    <!-- The error is shown above. An earlier empty result may be out of date. -->
  {:else if list.isRead && query}
    <Card>
      <Empty title="No matching devices">
        Values must match exactly. To match a prefix, use a wildcard such as <code>id:cam*</code>.
      </Empty>
    </Card>
  {:else if list.isRead}
    <Card>
      <Empty title="No devices yet" command="umbel ca issue door-7">
        Issue a certificate for your first device. The device appears here when it connects.
      </Empty>
    </Card>
  {:else}
    <p class="sr-only" aria-busy="true">Loading…</p>
  {/if}
</Page>

{#if dialog === 'columns'}
  <Dialog title="Columns" {onclose}>
    <div class="fields">
      {#each Object.entries(COLUMNS) as [name, { label }] (name)}
        <label class="row">
          <input
            type="checkbox"
            bind:checked={
              () => names.includes(name),
              (on) => choose(on ? [...names, name] : names.filter((other) => other !== name))
            }
          />
          {label}
        </label>
      {/each}
    </div>
  </Dialog>
{:else if dialog === 'export'}
  <Export {query} {columns} {onclose} />
{:else if dialog === 'bulk'}
  <Bulk {query} {onclose} />
{/if}
