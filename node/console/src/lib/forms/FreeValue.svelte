<!-- @component Edits a JSON value that has no schema. Place it in a `.row`. -->
<script lang="ts">
  import { untrack } from 'svelte';
  import { capitalize } from '../format';
  import { parseNumber } from '../json';
  import Entries from './Entries.svelte';
  import FreeValue from './FreeValue.svelte';
  import { VALUE_TYPES, convert, infer, textOf, typeOf, validity, type ValueType } from './values';

  let { label, value, onchange }: { label: string; value: unknown; onchange: (value: unknown) => void } = $props();

  /** Unset for a new value, whose type follows the text. */
  let selected = $state(untrack(() => (value === undefined || value === '' ? undefined : typeOf(value))));
  const type = $derived(selected ?? typeOf(value));
  // An `input` element would remove line breaks.
  const isMultiline = untrack(() => typeof value === 'string' && value.includes('\n'));

  function enter(text: string) {
    if (text === '') onchange(undefined);
    else onchange(selected === 'number' ? (parseNumber(text) ?? text) : selected ? text : infer(text));
  }

  function select(next: ValueType) {
    selected = next;
    const converted = convert(value, next);
    onchange(converted === '' ? undefined : converted);
  }
</script>

{#if selected === 'boolean'}
  <select class="grow" aria-label={label} bind:value={() => value, onchange}>
    <option value={true}>true</option><option value={false}>false</option>
  </select>
{:else if type === 'text' && isMultiline}
  <textarea class="mono grow" aria-label={label} rows="4" bind:value={() => textOf(value), enter}></textarea>
{:else if type === 'text' || type === 'number' || type === 'boolean'}
  <input
    class="mono grow"
    aria-label={label}
    placeholder="value"
    spellcheck="false"
    autocapitalize="off"
    bind:value={() => textOf(value), enter}
    {@attach validity(type === 'number' && typeof value === 'string' ? 'Enter a number, such as 21.5.' : undefined)}
  />
{/if}
<select aria-label="Type of {label}" bind:value={() => type, select}>
  {#each VALUE_TYPES as one (one)}<option value={one}>{capitalize(one)}</option>{/each}
</select>
{#if type === 'object' || type === 'list'}
  <div class="nested">
    {#key type}
      <Entries {label} value={value as object} {onchange}>
        {#snippet children(row)}<FreeValue label={row.label} value={row.value} onchange={row.onchange} />{/snippet}
      </Entries>
    {/key}
  </div>
{/if}

<style>
  .nested {
    width: 100%;
    min-width: 0;
  }

  input:invalid {
    border-color: var(--bad);
  }
</style>
