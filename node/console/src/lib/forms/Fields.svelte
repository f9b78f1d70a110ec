<!-- @component The form of an object. A change replaces one field and keeps all others, including unknown ones. -->
<script lang="ts">
  import { untrack } from 'svelte';
  import type { Spec } from '../catalog';
  import { getForm } from './context';
  import Property from './Property.svelte';
  import {
    appliesTo,
    childPointer,
    fieldsOf,
    hintOf,
    onlyOfType,
    withoutFiller,
    type FormField,
    type Schema,
  } from './schema';
  import WebhookUrl from './WebhookUrl.svelte';

  interface Props {
    schema: Schema;
    pointer: string;
    value: Spec;
    onchange: (value: Spec) => void;
  }

  let { schema, pointer, value, onchange }: Props = $props();

  const form = getForm();
  const initial = untrack(() => value);
  const applicable = $derived(fieldsOf(schema, value));
  // A webhook has one URL, in either of two fields. If both have a value, the user needs both inputs to fix that.
  const secretUrl = $derived(
    value.type === 'webhook' && !(value.url && value.webhook_url)
      ? applicable.find(({ name }) => name === 'webhook_url')
      : undefined,
  );
  const fields = $derived(applicable.filter((field) => field !== secretUrl));
  const isShown = (field: FormField) => field.isMain || Object.hasOwn(initial, field.name);
  const more = $derived(fields.filter((field) => !isShown(field)));
  /** The values of the types that were selected earlier, in case the user switches back. */
  const remembered: Spec = {};
  let isOpen = $state(false);

  $effect(() => {
    if (more.some(({ name }) => form.errorAt(childPointer(pointer, name), true))) isOpen = true;
  });

  function withType(type: unknown): Spec {
    for (const [name, field] of Object.entries(schema.properties ?? {})) {
      if (appliesTo(field, value.type)) remembered[name] = value[name];
    }
    return onlyOfType(schema, { ...value, ...remembered, type }, form.stored);
  }

  function change(name: string, next: unknown) {
    replace(name === 'type' ? withType(next) : { ...value, [name]: next });
  }

  function replace(changed: Spec) {
    onchange(Object.fromEntries(Object.entries(changed).filter(([, one]) => one !== undefined)));
  }
</script>

{#snippet list(shown: FormField[])}
  <div class="columns">
    {#each shown as field (field.name)}
      {#if secretUrl && field.name === 'url'}
        <WebhookUrl plain={field} secret={secretUrl} {pointer} {value} onchange={replace} />
      {:else}
        <Property
          {field}
          pointer={childPointer(pointer, field.name)}
          hint={withoutFiller(hintOf(field.schema, value.type), field)}
          value={value[field.name]}
          onchange={(next) => change(field.name, next)}
        />
      {/if}
    {/each}
  </div>
{/snippet}

<div class="stack">
  {@render list(fields.filter(isShown))}
  {#if more.length > 0}
    <details bind:open={isOpen}>
      <summary>More options</summary>{#if isOpen}{@render list(more)}{/if}
    </details>
  {/if}
</div>

<style>
  .columns {
    display: grid;
    grid-template-columns: repeat(auto-fill, minmax(min(100%, 250px), 1fr));
    gap: 14px 16px;
  }

  summary {
    padding: 3px 0;
    font-weight: 500;
  }

  [open] > summary {
    margin-bottom: 10px;
  }
</style>
