<!-- @component Previews a CSV file, and creates its new devices after confirmation. -->
<script lang="ts">
  import { api, ok } from '$lib/api';
  import { Batch } from '$lib/device/batch.svelte';
  import BatchReport from '$lib/device/BatchReport.svelte';
  import { toRegistration } from '$lib/device/draft';
  import { createDevice, matchingIds } from '$lib/device/registry';
  import { plural } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import { session } from '$lib/session.svelte';
  import { confirmation } from '$lib/dry-run';
  import { Command, Dialog, Field, Loaded } from '$lib/ui';
  import ImportPreview from './ImportPreview.svelte';
  import { readSheet } from './sheet';

  let { ondone, onclose }: { ondone: () => void; onclose: () => void } = $props();

  const BYTES_MAX = 256 * 1024;
  let file = $state.raw<File>();
  let batch = $state.raw<Batch>();
  const scope = $derived(session.scope('devices', 'write'));

  const preview = load(async (signal) => {
    const chosen = file;
    if (!chosen) return undefined;
    if (/\.(xlsx?|ods|numbers)$/i.test(chosen.name)) throw new Error('This file is a workbook. Save it as CSV first.');
    if (chosen.size > BYTES_MAX) throw new Error('The file is larger than 256 KiB. Split it into several files.');
    const headers = { 'Content-Type': 'text/csv' };
    const csv = await ok(api.POST('/api/v1/csv-preview', { body: '', bodySerializer: () => chosen, headers, signal }));
    const sheet = readSheet(csv.rows);
    const valid = sheet.rows.filter((row) => !row.error);
    const ids = valid.map(({ id }) => id);
    const existing = new Set(await matchingIds(ids, undefined, signal));
    return { sheet, existing, fresh: valid.filter(({ id }) => !existing.has(id)) };
  });
  const fresh = $derived(preview.value?.fresh ?? []);

  async function run() {
    const bodies = new Map(fresh.map(({ id, draft }) => [id, toRegistration(draft)]));
    batch = new Batch([...bodies.keys()]);
    await batch.run(async (id) =>
      (await createDevice(id, bodies.get(id) ?? {})) ? undefined : 'The device already exists.',
    );
    ondone();
    return false;
  }

  /** Browsers report no change when the user chooses the same file again after correcting it. */
  function forget({ currentTarget: input }: { currentTarget: HTMLInputElement }) {
    [input.value, file] = ['', undefined];
  }
</script>

<Dialog
  title="Import devices"
  wide
  submit={batch ? undefined : fresh.length > 0 ? `Import ${plural(fresh.length, 'device')}` : 'Import'}
  disabled={fresh.length === 0}
  confirm={batch ? undefined : confirmation(fresh.length)}
  changed={batch?.isRunning ?? false}
  discard="Stop and discard the report? Imported devices are kept."
  onsubmit={run}
  {onclose}
>
  {#if batch}
    <BatchReport {batch} done="Imported" />
    {#if !batch.isRunning && batch.succeeded > 0}
      <p>The import issues no certificates. Issue one on a device's page, or for the whole file:</p>
      <Command text="umbel ca issue --from FILE.csv --out devices --server {location.origin}" />
    {/if}
  {:else}
    <Field
      label="CSV file"
      hint="Up to 10,000 devices and 256 KiB. Required column: `id`. Optional: `type`, `site`, `region`, `groups`, `zone`, `floor`, `description`, `lat`, `lng`, `tags.NAME`, `attributes.NAME`."
    >
      <input
        type="file"
        accept=".csv,.tsv,.txt"
        onclick={forget}
        onchange={(event) => (file = event.currentTarget.files?.[0])}
      />
    </Field>
    {#if scope !== '*'}<p class="notice info">Rows that do not match your scope <code>{scope}</code> will fail.</p>{/if}
    <Loaded of={preview}>
      {#snippet children(value)}{#if value}<ImportPreview
            sheet={value.sheet}
            existing={value.existing}
          />{/if}{/snippet}
    </Loaded>
  {/if}
</Dialog>
