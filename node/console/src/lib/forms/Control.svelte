<!-- @component The editor that fits a schema, without its label. -->
<script lang="ts">
  import { untrack } from 'svelte';
  import { isObject } from '../json';
  import Control from './Control.svelte';
  import Entries from './Entries.svelte';
  import Fields from './Fields.svelte';
  import FreeValue from './FreeValue.svelte';
  import Scalar from './Scalar.svelte';
  import { childPointer, itemsOf, widgetOf, type Schema } from './schema';

  interface Props {
    schema: Schema;
    pointer: string;
    label: string;
    value: unknown;
    onchange: (value: unknown) => void;
  }

  let { schema, pointer, label, value, onchange }: Props = $props();

  // Fixed, so that the editor is not replaced while the user types.
  const widget = untrack(() => widgetOf(schema, value));
  const items = $derived(itemsOf(schema));
  const omitEmpty = (next: object) => onchange(Object.keys(next).length > 0 ? next : undefined);
</script>

{#if widget === 'scalar'}
  <Scalar {schema} {label} {value} required {onchange} />
{:else if widget === 'free'}
  <FreeValue {label} {value} {onchange} />
{:else if widget === 'object'}
  <div class="nested object">
    <Fields {schema} {pointer} value={isObject(value) ? value : {}} onchange={omitEmpty} />
  </div>
{:else}
  <div class="nested">
    <Entries
      {label}
      value={widget === 'list' ? [value ?? []].flat() : (value ?? {})}
      blank={items.type === 'object' ? {} : items.type === 'array' ? [] : ''}
      max={schema.maxItems}
      onchange={omitEmpty}
    >
      {#snippet children({ key, ...row })}<Control
          schema={items}
          pointer={childPointer(pointer, key)}
          {...row}
        />{/snippet}
    </Entries>
  </div>
{/if}

<style>
  .nested {
    width: 100%;
    min-width: 0;
  }

  .object {
    padding-left: 10px;
    border-left: 2px solid var(--border);
  }
</style>
