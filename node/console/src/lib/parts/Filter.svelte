<!-- @component A list filter whose value is stored in the URL parameter `name`. -->
<script lang="ts">
  import { router } from '../router.svelte';

  interface Props {
    name: string;
    label: string;
    /** Labels by value. If set, the filter is a select box. */
    options?: Record<string, string>;
  }

  let { name, label, options }: Props = $props();
  const onchange = (event: { currentTarget: { value: string } }) =>
    router.set({ [name]: event.currentTarget.value.trim(), cursor: null });
</script>

{#if options}
  <select aria-label={label} value={router.param(name)} {onchange}>
    {#each Object.entries(options) as [value, text] (value)}<option {value}>{text}</option>{/each}
  </select>
{:else}
  <input aria-label={label} placeholder={label} value={router.param(name)} spellcheck="false" {onchange} />
{/if}

<style>
  input {
    width: 128px;
  }
</style>
