<!-- @component The six metadata tables, with a form to edit a row. -->
<script lang="ts">
  import { action } from '$lib/action.svelte';
  import { optional, request } from '$lib/api';
  import { load } from '$lib/load.svelte';
  import Pager from '$lib/parts/Pager.svelte';
  import { router } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { toast } from '$lib/toast.svelte';
  import { Button, Card, Dialog, Empty, Field, Loaded, Problem } from '$lib/ui';
  import { cellsOf, METADATA, rebaseCells, TABLES, type Cells, type Row } from './controller';

  const DELETE_EFFECTS: Record<string, string> = {
    devices:
      'Deleting a controller also deletes its connectors and pins. Deleting a sensor clears its pins and removes it from the registry.',
    connectors: 'This also deletes the connector’s pins.',
    devicetemplates:
      'This also deletes the template’s data points. Umbel can then no longer decode the frames of its sensors.',
  };

  const table = $derived(Object.keys(TABLES).find((name) => name === router.param('table')) ?? 'devices');
  const page = load((signal) =>
    request<{ columns: string[]; items: Row[]; next?: string }>('GET', `${METADATA}/${table}`, {
      query: { cursor: router.param('cursor'), limit: 50 },
      signal,
    }),
  );
  const columns = $derived(page.value?.columns ?? []);
  const key = $derived(columns[0] ?? 'id');
  const mayWrite = $derived(session.scope('devices', 'write') === '*');
  let form = $state<{ isNew: boolean; base: Cells; cells: Cells }>();
  let deleted = $state<string>();
  let wanted = $state('');

  const path = (id: string) => `${METADATA}/${table}/${encodeURIComponent(id.trim())}`;

  // Back can select another table behind an open dialog, where the same ID is another row.
  $effect(() => {
    void table;
    form = undefined;
    deleted = undefined;
  });

  function edit(row?: Row) {
    form = { isNew: !row, base: cellsOf(columns, row), cells: cellsOf(columns, row) };
  }

  const find = action(async (id: string) => edit(await request<Row>('GET', path(id))));

  async function save() {
    const draft = form;
    if (!draft) return;
    const id = draft.cells[key] ?? '';
    const url = path(id);

    // The route replaces the whole row, and has no precondition.
    const stored = await optional(request<Row>('GET', url));
    if (draft.isNew && stored) throw new Error(`Row ${id} already exists. Choose another ID, or edit that row.`);
    if (!draft.isNew && !stored) throw new Error(`Not saved: another client deleted row ${id}.`);
    const current = cellsOf(columns, stored);
    const changed = columns.filter((name) => current[name] !== draft.base[name]);
    if (changed.length > 0) {
      draft.cells = rebaseCells(draft.base, draft.cells, current);
      draft.base = current;
      const values = changed.map((name) => `${name} to "${current[name]}"`).join(', ');
      throw new Error(`Not saved: another client changed ${values}. Review the form, and save again.`);
    }

    await request('PUT', url, { body: draft.cells });
    toast(`Saved row ${id}`);
    page.reload();
  }

  async function remove() {
    await request('DELETE', path(deleted ?? ''));
    toast(`Deleted row ${deleted}`);
    page.reload();
  }
</script>

<div class="row">
  <select
    aria-label="Table"
    value={table}
    onchange={(event) => router.set({ table: event.currentTarget.value, cursor: null })}
  >
    {#each Object.entries(TABLES) as [name, label] (name)}<option value={name}>{label}</option>{/each}
  </select>
  {#if mayWrite}
    <form
      class="row"
      onsubmit={(event) => {
        event.preventDefault();
        void find.run(wanted);
      }}
    >
      <input class="id" aria-label="Row ID" placeholder="ID" inputmode="numeric" required bind:value={wanted} />
      <Button type="submit" disabled={!page.value} pending={find.pending}>Edit</Button>
    </form>
    <Button icon="plus" disabled={!page.value} onclick={() => edit()}>New row</Button>
  {/if}
  <span class="grow"></span>
  <a href="{METADATA}?csv={table}" download>Export table (CSV)</a>
  <a href={METADATA} download>Export all (JSON)</a>
</div>
<Problem error={find.error} />
<Card flush title={table}>
  <Loaded of={page}>
    {#snippet children({ items, next })}
      {const shown = $derived(columns.filter((name) => items.some((row) => row[name] !== undefined)))}
      {#if items.length > 0}
        <table class="table">
          <thead>
            <tr>
              {#each shown as name (name)}<th>{name}</th>{/each}
              {#if mayWrite}<th><span class="sr-only">Actions</span></th>{/if}
            </tr>
          </thead>
          <tbody>
            {#each items as row, at (at)}
              <tr>
                {#each shown as name (name)}<td><bdi class="truncate">{row[name] ?? ''}</bdi></td>{/each}
                {#if mayWrite}
                  <td class="num">
                    <Button
                      small
                      variant="quiet"
                      icon="edit"
                      aria-label="Edit row {row[key]}"
                      onclick={() => find.run(String(row[key]))}
                    />
                    {#if session.may('devices', 'delete')}
                      <Button
                        small
                        variant="quiet"
                        icon="trash"
                        aria-label="Delete row {row[key]}"
                        onclick={() => (deleted = String(row[key]))}
                      />
                    {/if}
                  </td>
                {/if}
              </tr>
            {/each}
          </tbody>
        </table>
      {:else if !next}
        <Empty title="This table is empty" command="umbel ctl controllers import metadata.json" />
      {/if}
      <Pager {next} />
    {/snippet}
  </Loaded>
</Card>

{#if form}
  <Dialog
    title={form.isNew ? `New row of ${table}` : `Row ${form.cells[key]} of ${table}`}
    submit="Save"
    onsubmit={save}
    onclose={() => (form = undefined)}
  >
    <div class="fields">
      {#each columns.filter((name) => form?.isNew === true || name !== key) as name (name)}
        <Field label={name}>
          <input
            required={name === key}
            dir="auto"
            autocomplete="off"
            spellcheck="false"
            bind:value={form.cells[name]}
          />
        </Field>
      {/each}
    </div>
  </Dialog>
{/if}
{#if deleted}
  <Dialog
    title="Delete row {deleted} of {table}?"
    submit="Delete"
    danger
    onsubmit={remove}
    onclose={() => (deleted = undefined)}
  >
    <p>{DELETE_EFFECTS[table] ?? 'This takes effect with the next frame.'}</p>
  </Dialog>
{/if}

<style>
  select {
    width: auto;
  }

  .id {
    width: 110px;
  }
</style>
