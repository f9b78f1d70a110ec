<script lang="ts">
  import { onDestroy } from 'svelte';
  import { api, ok } from '$lib/api';
  import { csvLine, download } from '$lib/download';
  import { plural } from '$lib/format';
  import { Dialog, Field } from '$lib/ui';
  import { exportHeader, type Column, type Device } from './columns';
  import type { Filter } from './list.svelte';

  let { filter, columns, onclose }: { filter: Filter; columns: [string, Column][]; onclose: () => void } = $props();

  let format = $state<'csv' | 'ndjson'>('csv');
  let done = $state<number>();
  const closed = new AbortController();
  onDestroy(() => closed.abort());

  async function run() {
    const isCsv = format === 'csv';
    const line = (device: Device) =>
      isCsv
        ? csvLine([device.id, ...columns.map(([, column]) => (column.exported ?? column.text)(device) ?? '')])
        : `${JSON.stringify(device)}\n`;
    // Excel needs the byte-order mark to detect UTF-8.
    const parts: BlobPart[] = isCsv ? ['\uFEFF', csvLine(['id', ...columns.map(([name]) => exportHeader(name))])] : [];
    let cursor: string | undefined;
    done = 0;
    do {
      const params = { query: { ...filter, cursor, limit: 1000 } };
      const page = await ok(api.GET('/api/v1/devices', { params, signal: closed.signal }));
      // Blobs let the browser move the data to disk.
      parts.push(new Blob(page.items.map(line)));
      done += page.items.length;
      cursor = page.next ?? undefined;
    } while (cursor);
    download(`devices.${isCsv ? 'csv' : 'ndjson'}`, parts, isCsv ? 'text/csv' : 'application/x-ndjson');
  }
</script>

<Dialog title="Export devices" submit="Download" changed={false} onsubmit={run} {onclose}>
  <p>The export includes all matching devices, in the order of the list.</p>
  <Field label="Format">
    <select bind:value={format}>
      <option value="csv">CSV, with the visible columns</option>
      <option value="ndjson">NDJSON, with complete records</option>
    </select>
  </Field>
  {#if done !== undefined}<p class="muted">{plural(done, 'device')} read…</p>{/if}
</Dialog>
