<!-- @component Edits the schemas of a type as a table of fields. It reads `schemas` once, because a row can be incomplete. -->
<script lang="ts">
  import { tick, untrack } from 'svelte';
  import { action } from '../action.svelte';
  import { session } from '../session.svelte';
  import { Button, Field, Problem } from '../ui';
  import { hasUnlistedFields, type Source, type TypeSchemas } from './declared';
  import FieldRow from './FieldRow.svelte';
  import { importFile } from './import';
  import { proposeFields } from './propose';
  import { BLANK, errorsOf, readRows, writeRows, type Row } from './rows';

  interface Props {
    /** The name of the type. */
    type: string;
    schemas: TypeSchemas;
    onchange: (schemas: TypeSchemas) => void;
  }

  let { type, schemas, onchange }: Props = $props();

  const FILE_BYTES_MAX = 1024 * 1024;

  let nextId = 0;
  const withId = (row: Row) => ({ ...row, id: nextId++ });
  let base = $state.raw(untrack(() => schemas));
  let rows = $state.raw(untrack(() => readRows(base).map(withId)));
  let notes = $state.raw<string[]>([]);
  let isImporting = $state(false);
  let importedSource = $state<Source>('desired');
  let table: HTMLElement;
  let buttons: HTMLElement;

  function update(next: typeof rows) {
    rows = next;
    onchange(writeRows(base, rows));
  }

  async function add() {
    update([...rows, withId(BLANK)]);
    await tick();
    table.lastElementChild?.querySelector('input')?.focus();
  }

  function remove(id: number) {
    update(rows.filter((row) => row.id !== id));
    buttons.querySelector('button')?.focus();
  }

  /** Without a file, proposes fields. */
  const fill = action(async (file?: File) => {
    notes = [];
    notes = await (file ? importFrom(file) : propose());
  });

  async function propose(): Promise<string[]> {
    const proposal = await proposeFields(type.trim(), rows);
    update([...rows, ...proposal.fields.map(withId)]);
    return proposal.notes;
  }

  async function importFrom(file: File): Promise<string[]> {
    if (file.size > FILE_BYTES_MAX) throw new Error('The file is larger than 1 MiB. Choose a schema or a thing model.');
    const bytes = new Uint8Array(await file.arrayBuffer());
    if (rows.some((row) => Object.keys(errorsOf(row, rows)).length > 0)) {
      throw new Error('Correct the errors in the table, and then choose the file again.');
    }

    const imported = importFile(writeRows(base, rows), bytes, importedSource);
    base = imported.schemas;
    update(readRows(base).map(withId));
    isImporting = false;
    return imported.notes;
  }

  function choose({ currentTarget: input }: { currentTarget: HTMLInputElement }) {
    const file = input.files?.[0];
    if (file) void fill.run(file);
    // Browsers report no change when the user chooses the same file again after correcting it.
    input.value = '';
  }
</script>

<div class="stack tight" bind:this={table}>
  {#each rows as row, at (row.id)}
    <FieldRow
      {row}
      errors={errorsOf(row, rows)}
      isFirst={at === 0}
      onchange={(cells) => update(rows.with(at, { ...row, ...cells }))}
      onremove={() => remove(row.id)}
    />
  {/each}
</div>
{#if hasUnlistedFields(base)}
  <p class="muted">
    The schema also has conditional or combined rules. They stay unchanged, and the YAML tab shows them.
  </p>
{/if}
<div class="row" bind:this={buttons}>
  <Button small icon="plus" onclick={add}>Add field</Button>
  {#if session.may('devices')}
    <Button small pending={fill.pending} onclick={() => fill.run()}>Propose from devices</Button>
  {/if}
  <Button small aria-expanded={isImporting} onclick={() => (isImporting = !isImporting)}>Import…</Button>
</div>
{#if isImporting}
  <div class="fields import">
    <Field label="A JSON Schema describes" hint="A thing model needs no choice.">
      <select bind:value={importedSource}>
        <option value="desired">Fields that can be set</option>
        <option value="telemetry">Telemetry</option>
        <option value="reported">Fields that are reported only</option>
      </select>
    </Field>
    <Field label="JSON Schema or W3C thing model"><input type="file" accept=".json,.jsonld" onchange={choose} /></Field>
  </div>
{/if}
<Problem error={fill.error} />
<div role="status">
  {#if notes.length > 0}<p class="notice info"><bdi>{notes.join(' ')}</bdi></p>{/if}
</div>

<style>
  .import {
    grid-template-columns: repeat(auto-fit, minmax(min(100%, 260px), 1fr));
    margin-top: 8px;
  }

  input[type='file'] {
    max-width: 100%;
  }
</style>
