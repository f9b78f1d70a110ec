<script lang="ts">
  import { onDestroy } from 'svelte';
  import { api, ok } from '$lib/api';
  import { download } from '$lib/download';
  import { plural } from '$lib/format';
  import { Dialog, Field } from '$lib/ui';
  import { csvHeader, csvRow, exportColumns, type Column, type Device } from './columns';
  import type { Filter } from './list.svelte';

  let { filter, columns, onclose }: { filter: Filter; columns: [string, Column][]; onclose: () => void } = $props();

  let format = $state<'csv' | 'import' | 'ndjson'>('csv');
  let done = $state<number>();
  const closed = new AbortController();
  onDestroy(() => closed.abort());

  async function run() {
    const isCsv = format !== 'ndjson';
    const lossless = format === 'import';
    const exported = exportColumns(columns, lossless);
    const line = (device: Device) => (isCsv ? csvRow(device, exported, lossless) : `${JSON.stringify(device)}\n`);
    const parts: BlobPart[] = isCsv ? [csvHeader(exported, lossless)] : [];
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
      <option value="import">CSV for import, with tags as JSON</option>
      <option value="ndjson">NDJSON, with complete records</option>
    </select>
  </Field>
  {#if done !== undefined}<p class="muted">{plural(done, 'device')} read…</p>{/if}
</Dialog>
