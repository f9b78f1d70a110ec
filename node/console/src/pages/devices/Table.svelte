<!-- @component A virtualized table: only the visible rows are in the DOM. -->
<script lang="ts">
  import { untrack } from 'svelte';
  import { link } from '$lib/router.svelte';
  import { Presence, Status, Time } from '$lib/ui';
  import type { Column } from './columns';
  import type { DeviceList } from './list.svelte';

  let { list, columns, total }: { list: DeviceList; columns: [string, Column][]; total: number | undefined } = $props();

  const ROW = 34;
  const NAME_WIDTH = 128;
  /** Extra rows beyond each edge, so that the Tab key can reach the next row. */
  const OVERSCAN = 12;

  let scrollTop = $state(0);
  let clientHeight = $state(800);
  const first = $derived(Math.max(0, Math.floor(scrollTop / ROW) - OVERSCAN));
  const last = $derived(Math.ceil((scrollTop + clientHeight) / ROW) + OVERSCAN);
  const shown = $derived(list.rows.slice(first, last));
  const width = $derived(columns.reduce((sum, [, column]) => sum + column.width, NAME_WIDTH));

  $effect(() => {
    const [from, to] = [first, last];
    untrack(() => list.show(from, to));
  });
</script>

<div class="scroller" bind:clientHeight onscroll={(event) => (scrollTop = event.currentTarget.scrollTop)}>
  <table
    class="table"
    aria-label="Devices"
    aria-rowcount={total === undefined ? -1 : total + 1}
    style:min-width="{width}px"
  >
    <thead>
      <tr aria-rowindex="1">
        <th>Device</th>
        {#each columns as [name, column] (name)}<th style:width="{column.width}px">{column.label}</th>{/each}
      </tr>
    </thead>
    <tbody>
      <tr aria-hidden="true" class="spacer" style:height="{Math.min(first, list.rows.length) * ROW}px"></tr>
      {#each shown as device, at (device.id)}
        <tr aria-rowindex={first + at + 2}>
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

  .table .site {
    color: inherit;
  }
</style>
