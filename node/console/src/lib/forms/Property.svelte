<!-- @component One field of an object, with its label, hint and validation error. -->
<script lang="ts">
  import { untrack } from 'svelte';
  import Description from '../parts/Description.svelte';
  import { Field } from '../ui';
  import { getForm } from './context';
  import Control from './Control.svelte';
  import Group from './Group.svelte';
  import Scalar from './Scalar.svelte';
  import { STORED_SECRET, formatOf, itemsOf, widgetOf, type FormField } from './schema';
  import Secret from './Secret.svelte';

  interface Props {
    field: FormField;
    pointer: string;
    hint: string;
    value: unknown;
    onchange: (value: unknown) => void;
  }

  let { field, pointer, hint, value, onchange }: Props = $props();

  const id = $props.id();
  const form = getForm();
  const { name, label, schema, isRequired } = $derived(field);
  const format = $derived(formatOf(schema));
  const widget = untrack(() => widgetOf(schema, value));
  // Nested fields show their own errors.
  const error = $derived(form.errorAt(pointer, widget !== 'object' && !itemsOf(schema).properties));
</script>

{#if widget !== 'scalar'}
  <Group {label} {hint} {error}><div class="row"><Control {schema} {pointer} {label} {value} {onchange} /></div></Group>
{:else if typeof schema.default === 'boolean'}
  <div>
    <label class="row">
      <input
        type="checkbox"
        aria-describedby={id}
        bind:checked={
          () => (value ?? schema.default) === true, (next) => onchange(next === schema.default ? undefined : next)
        }
      />
      {label}
    </label>
    <p {id} class={error ? 'bad toned' : 'muted'}><Description text={error ?? hint} /></p>
  </div>
{:else}
  <div class={{ wide: format === 'pem' || format === 'query' || format === 'sql' }}>
    <Field {label} {hint} {error} required={isRequired}>
      {#if schema['x-secret']}
        <Secret
          {label}
          {value}
          isStored={form.stored[name] === STORED_SECRET}
          multiline={format === 'pem'}
          {onchange}
        />
      {:else}
        <Scalar {schema} {label} {value} required={isRequired} {onchange} />
      {/if}
    </Field>
  </div>
{/if}

<style>
  .wide {
    grid-column: 1 / -1;
  }

  label {
    font-weight: 500;
  }

  p {
    font-size: 0.75rem;
  }
</style>
