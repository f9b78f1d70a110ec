<!-- @component Validates the files with a dry run, and imports them after confirmation. -->
<script lang="ts">
  import { action } from '$lib/action.svelte';
  import { ApiError, request, type Schemas } from '$lib/api';
  import { count } from '$lib/format';
  import { session } from '$lib/session.svelte';
  import { Button, Card, Empty, Field, Problem } from '$lib/ui';
  import { METADATA } from './controller';

  let files = $state.raw<File[]>([]);
  let result = $state.raw<Schemas['MetadataImported']>();

  const send = action(async (dry_run: boolean) => {
    // The import sends the bytes of the dry run, even if a file changes on disk in between.
    if (dry_run) files = await Promise.all(files.map(async (file) => new File([await file.arrayBuffer()], file.name)));
    const body = new FormData();
    for (const file of files) body.append('file', file);
    result = undefined;
    result = await request('POST', METADATA, { query: { dry_run }, body });
  });
  const faults = $derived(send.error instanceof ApiError ? send.error.errors : []);

  function choose(event: { currentTarget: HTMLInputElement }) {
    [files, result] = [[...(event.currentTarget.files ?? [])], undefined];
    if (files.length > 0) void send.run(true);
  }

  /** Browsers report no change when the user chooses the same file again after correcting it. */
  function forget(event: { currentTarget: HTMLInputElement }) {
    event.currentTarget.value = '';
    choose(event);
  }
</script>

<Card title="Import metadata">
  {#if session.scope('devices', 'write') === '*'}
    <div class="stack">
      <Field
        label="Files"
        hint="One JSON file with all tables, or one CSV file per table. Imported rows replace rows with the same ID, and a missing column is cleared. Other rows are kept."
      >
        <input
          type="file"
          multiple
          accept=".json,.csv,.tsv,.txt"
          disabled={send.pending}
          onclick={forget}
          onchange={choose}
        />
      </Field>
      {#if faults.length > 0}
        <div class="notice bad" role="alert">
          <p>Nothing was imported.</p>
          <ul>
            {#each faults as { detail }, at (at)}<li><bdi>{detail}</bdi></li>{/each}
          </ul>
        </div>
      {:else}<Problem error={send.error} />{/if}
      <p role="status">
        {#if send.pending}Processing…{:else if result?.dry_run}The files are valid. Select Import to apply them.
        {:else if result}Imported.{/if}
      </p>
      {#if result}
        <table class="table">
          <thead>
            <tr><th>Table</th><th class="num">New</th><th class="num">Changed</th><th class="num">Unchanged</th></tr>
          </thead>
          <tbody>
            {#each Object.entries(result.tables) as [name, { created, updated, unchanged }] (name)}
              <tr>
                <th scope="row">{name}</th>
                {#each [created, updated, unchanged] as rows, at (at)}<td class="num">{count(rows)}</td>{/each}
              </tr>
            {/each}
          </tbody>
        </table>
        {#each result.warnings as warning (warning)}<p class="notice warn"><bdi>{warning}</bdi></p>{/each}
      {/if}
      <div>
        <Button variant="primary" disabled={!result?.dry_run} onclick={() => send.run(false)}>Import</Button>
      </div>
    </div>
  {:else}
    <Empty title="Permission denied">An import requires write permission for all devices.</Empty>
  {/if}
</Card>
