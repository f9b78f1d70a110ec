<!-- @component A virtualized table: only the visible rows are in the DOM. -->
<script lang="ts">
  import { untrack } from 'svelte';
  import { link, router } from '$lib/router.svelte';
  import { Icon, Presence, Status, Time } from '$lib/ui';
  import { fitColumns, SORTABLE, type Column } from './columns';
  import type { DeviceList } from './list.svelte';
  import type { Selection } from './selection.svelte';

  interface Props {
    list: DeviceList;
    columns: [string, Column][];
    total: number | undefined;
    /** Without it, the rows have no checkboxes. */
    selection: Selection | undefined;
  }

  let { list, columns: chosen, total, selection }: Props = $props();

  const ROW = 34;
  const NAME_WIDTH = 128;
  const CHECKBOX_WIDTH = 34;
  /** Extra rows beyond each edge, so that the Tab key can reach the next row. */
  const OVERSCAN = 12;

  let scrollTop = $state(0);
  let scroller: HTMLElement | undefined;
  let clientWidth = $state(Infinity);
  let clientHeight = $state(800);
  const first = $derived(Math.max(0, Math.floor(scrollTop / ROW) - OVERSCAN));
  const last = $derived(Math.ceil((scrollTop + clientHeight) / ROW) + OVERSCAN);
  const shown = $derived(list.rows.slice(first, last));
  const fixedWidth = $derived(NAME_WIDTH + (selection ? CHECKBOX_WIDTH : 0));
  const columns = $derived(fitColumns(chosen, list.rows, clientWidth - fixedWidth));
  const width = $derived(columns.reduce((sum, [, column]) => sum + column.width, fixedWidth));

  const sort = $derived(list.filter.sort ?? 'id');
  const selected = $derived(selection?.ids.size ?? 0);

  // The table outlives its list, so that a sort button keeps the focus.
  $effect.pre(() => {
    void list;
    scrollTop = 0;
    scroller?.scrollTo({ top: 0 });
  });

  $effect(() => {
    const [current, from, to] = [list, first, last];
    untrack(() => current.show(from, to));
  });

  function sortBy(name: string) {
    const next = sort === name ? `-${name}` : name;
    router.set({ sort: next === 'id' ? null : next }, { push: true });
  }

  function toggleAll(isOn: boolean) {
    if (isOn) void selection?.all.run(list.filter);
    else selection?.ids.clear();
  }
</script>

{#snippet heading(name: string, label: string, width?: number)}
  {const order = $derived(sort === name ? 'ascending' : sort === `-${name}` ? 'descending' : undefined)}
  <th style:width={width && `${width}px`} aria-sort={order}>
    {#if SORTABLE.includes(name)}
      <button onclick={() => sortBy(name)}>{label}<span class="arrow"><Icon name="next" /></span></button>
    {:else}{label}{/if}
  </th>
{/snippet}

<div
  class="scroller"
  bind:this={scroller}
  bind:clientWidth
  bind:clientHeight
  onscroll={(event) => (scrollTop = event.currentTarget.scrollTop)}
>
  <table
    class="table"
    aria-label="Devices"
    aria-rowcount={total === undefined ? -1 : total + 1}
    aria-busy={!list.isRead}
    style:min-width="{width}px"
  >
    <thead>
      <tr aria-rowindex="1">
        {#if selection}
          <th class="select" style:width="{CHECKBOX_WIDTH}px">
            <label>
              <input
                type="checkbox"
                indeterminate={selected > 0 && (selected !== total || shown.some(({ id }) => !selection.ids.has(id)))}
                bind:checked={() => selected > 0 || selection.all.pending, toggleAll}
              />
              <span class="sr-only">Select all</span>
            </label>
          </th>
        {/if}
        {@render heading('id', 'Device')}
        {#each columns as [name, column] (name)}{@render heading(name, column.label, column.width)}{/each}
      </tr>
    </thead>
    <tbody>
      <tr aria-hidden="true" class="spacer" style:height="{Math.min(first, list.rows.length) * ROW}px"></tr>
      {#each shown as device, at (device.id)}
        {const isSelected = $derived(selection?.ids.has(device.id))}
        <tr aria-rowindex={first + at + 2} class={{ selected: isSelected }}>
          {#if selection}
            <td class="select">
              <label>
                <input
                  type="checkbox"
                  aria-label="Select {device.id}"
                  checked={isSelected}
                  disabled={selection.isFull && !isSelected}
                  onclick={(event) => selection.toggle(device.id, event.shiftKey ? list.rows.map(({ id }) => id) : [])}
                />
              </label>
            </td>
          {/if}
          <th scope="row"><a href={link.device(device.id)} title={device.id}>{device.id}</a></th>
          {#each columns as [name, column] (name)}
            {const text = $derived(column.text(device))}
            {#if name === 'state'}
              <td>
                {#if device.blocked_until}<Status tone="bad" label="blocked" />
                {:else if device.maintenance}<Status tone="idle" label="maintenance" />
                {:else if device.flapping}<Status tone="warn" label="flapping" />
                {:else}<Presence state={device.state} />{/if}
              </td>
            {:else if column.isTime}
              <td class="muted"><Time at={text} /></td>
            {:else if name === 'site' && text}
              <td title={text}><a class="site truncate" dir="auto" href={link.site(text)} tabindex="-1">{text}</a></td>
            {:else}
              <td title={text} class={{ muted: name === 'reason' && device.state === 'online' }}>
                <bdi class="truncate">{text}</bdi>
              </td>
            {/if}
          {/each}
        </tr>
      {/each}
      <tr aria-hidden="true" class="spacer" style:height="{Math.max(0, list.rows.length - last) * ROW}px"></tr>
    </tbody>
  </table>
</div>

<style>
  .scroller {
    max-height: max(320px, 100dvh - 206px);
    overflow: auto;
    overflow-anchor: none;
    border: 1px solid var(--border);
    border-radius: 8px;
    background: var(--surface);
    scroll-padding-top: 40px;
  }

  table {
    border-collapse: separate;
    border-spacing: 0;
    table-layout: fixed;
  }

  .table :is(th, td) {
    height: 34px;
    padding-block: 0;
    overflow: hidden;
    border-bottom: 1px solid var(--border);
    text-overflow: ellipsis;
    white-space: nowrap;
  }

  thead th {
    position: sticky;
    z-index: 1;
    top: 0;
    background: var(--surface);
  }

  th button {
    display: flex;
    align-items: center;
    gap: 2px;
    width: 100%;
    height: 26px;
    padding: 0;
    border: 0;
    background: none;
    cursor: pointer;
  }

  .arrow {
    display: flex;
    opacity: 0.35;
    rotate: -90deg;
    scale: 0.8;
  }

  th[aria-sort] button,
  th[aria-sort] .arrow {
    color: var(--text);
    opacity: 1;
  }

  th[aria-sort='descending'] .arrow {
    rotate: 90deg;
  }

  .table tr .select:first-child {
    padding: 0 0 0 6px;
  }

  .select label {
    display: grid;
    place-items: center;
    height: 33px;
  }

  .table tbody tr.selected {
    background: var(--info-soft);
  }

  .table .site {
    color: inherit;
  }
</style>
