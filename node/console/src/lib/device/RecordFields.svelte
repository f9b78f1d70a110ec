<!-- @component The inputs for a device's record. -->
<script lang="ts">
  import { Button, Field } from '../ui';
  import { draftErrors, LABELS, type Draft, type TextField } from './draft';
  import ValueInput from './ValueInput.svelte';

  let { draft = $bindable(), without = [] }: { draft: Draft; without?: TextField[] } = $props();

  const LISTS = [
    { field: 'tags', title: 'Tags', noun: 'tag' },
    { field: 'attributes', title: 'Attributes', noun: 'attribute' },
  ] as const;
  const fields = $derived((Object.keys(LABELS) as TextField[]).filter((field) => !without.includes(field)));
  const errors = $derived(draftErrors(draft));
</script>

<div class="stack">
  <div class="fields">
    {#each fields as field (field)}
      <Field label={LABELS[field]} error={errors[field]} hint={field === 'groups' ? 'Separated by spaces.' : undefined}>
        <ValueInput {field} bind:value={draft[field]} />
      </Field>
    {/each}
  </div>
  {#each LISTS as { field, title, noun } (field)}
    <div class="stack tight">
      <h3>{title}</h3>
      {#each draft[field] as pair, at (pair)}
        <div class="row">
          <input class="grow" aria-label="Name of {noun} {at + 1}" placeholder="Name" bind:value={pair[0]} />
          <input class="grow" aria-label="Value of {noun} {at + 1}" placeholder="Value" bind:value={pair[1]} />
          <Button
            variant="quiet"
            icon="close"
            aria-label="Remove {noun} {at + 1}"
            onclick={() => draft[field].splice(at, 1)}
          />
        </div>
      {/each}
      {#if errors[field]}<p class="bad toned" role="alert">{errors[field]}</p>{/if}
      <div><Button small icon="plus" onclick={() => draft[field].push(['', ''])}>Add {noun}</Button></div>
    </div>
  {/each}
</div>
