<!-- @component A choice of edits, with the inputs of the chosen one. -->
<script lang="ts">
  import { Field } from '../ui';
  import type { Edit, EditInput } from './edits';
  import ValueInput from './ValueInput.svelte';

  let { edits, input = $bindable() }: { edits: Record<string, Edit>; input: EditInput } = $props();
  const fields = $derived(edits[input.key]?.fields ?? []);
</script>

<Field label="Action">
  <select bind:value={input.key} onchange={() => (input.values = [])}>
    {#each Object.entries(edits) as [value, { label }] (value)}<option {value}>{label}</option>{/each}
  </select>
</Field>
{#if fields.length > 0}
  <div class="fields">
    {#each fields as label, at (label)}
      <Field {label}><ValueInput field={label.toLowerCase()} bind:value={input.values[at]} /></Field>
    {/each}
  </div>
{/if}
