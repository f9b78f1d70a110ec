<!-- @component The rows of a list or a map. It reads `value` once, because a row can have no key yet. -->
<script lang="ts">
  import { tick, untrack, type Snippet } from 'svelte';
  import { Button } from '../ui';
  import { validity } from './values';

  interface Row {
    id: number;
    key: string;
    value: unknown;
  }

  interface Props {
    label: string;
    value: object;
    /** The value of a new row. */
    blank?: unknown;
    max?: number;
    onchange: (value: object) => void;
    children: Snippet<[{ key: string; label: string; value: unknown; onchange: (value: unknown) => void }]>;
  }

  let { label, value, blank = '', max = Infinity, onchange, children }: Props = $props();

  const isList = untrack(() => Array.isArray(value));
  let nextId = 0;
  let rows = $state.raw<Row[]>(
    untrack(() => Object.entries(value)).map(([key, value]) => ({ id: nextId++, key, value })),
  );
  let host: HTMLElement;

  /** A new row is not part of the value until the user fills it in. */
  const isUnused = (row: Row) => row.key === '' && row.value === '';

  function update(next: Row[]) {
    rows = next;
    const used = next.filter((row) => !isUnused(row));
    onchange(isList ? used.map((row) => row.value) : Object.fromEntries(used.map((row) => [row.key, row.value])));
  }

  const change = (id: number, part: Partial<Row>) =>
    update(rows.map((row) => (row.id === id ? { ...row, ...part } : row)));

  async function add() {
    update([...rows, { id: nextId++, key: '', value: blank }]);
    await tick();
    host.children[rows.length - 1]?.querySelector<HTMLElement>('input, select, button')?.focus();
  }

  function remove(id: number) {
    update(rows.filter((row) => row.id !== id));
    host.lastElementChild?.querySelector('button')?.focus();
  }

  function keyError(row: Row): string | undefined {
    if (row.key === '') return isUnused(row) ? undefined : 'Enter a key.';
    return rows.find(({ key }) => key === row.key) === row ? undefined : `The key "${row.key}" is already used.`;
  }
</script>

<div class="stack tight" bind:this={host}>
  {#each rows as row, at (row.id)}
    {const name = $derived((!isList && row.key) || `${label} ${at + 1}`)}
    <div class="entry">
      <div class="row">
        {#if !isList}
          <input
            class="mono key"
            aria-label="Key {at + 1} of {label}"
            placeholder="key"
            spellcheck="false"
            autocapitalize="off"
            bind:value={() => row.key, (key) => change(row.id, { key })}
            {@attach validity(keyError(row))}
          />
        {/if}
        {@render children({
          key: isList ? String(at) : row.key,
          label: name,
          value: row.value,
          onchange: (value) => change(row.id, { value: value === undefined ? blank : value }),
        })}
      </div>
      <Button variant="quiet" icon="close" aria-label="Remove {name}" title="Remove" onclick={() => remove(row.id)} />
    </div>
  {/each}
  <div>
    <Button small icon="plus" disabled={rows.length >= max} onclick={add}>
      <span class="truncate">Add to {label}</span>
    </Button>
  </div>
</div>

<style>
  .entry {
    display: grid;
    grid-template-columns: minmax(0, 1fr) 30px;
    align-items: start;
  }

  .row {
    gap: 6px;
  }

  .row > :global(:is(input, textarea, .grow, :only-child:not(.nested))) {
    flex: 2 1 80px;
  }

  .row > input.key {
    flex: 1 1 80px;
    max-width: 200px;
  }

  .truncate {
    max-width: 45vw;
  }

  .key:invalid {
    border-color: var(--bad);
  }

  /* Nested rows extend below the Remove button, so that deep documents stay usable on a phone. */
  .row > :global(.nested) {
    flex: 1 0 100%;
    padding-left: 10px;
    border-left: 2px solid var(--border);
  }

  .row > :global(:is(input, select) ~ .nested) {
    flex-basis: calc(100% + 30px);
  }
</style>
