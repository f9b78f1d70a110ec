<!-- @component The label, hint and error of several inputs. -->
<script lang="ts">
  import type { Snippet } from 'svelte';
  import Description from '../parts/Description.svelte';

  let { label, hint, error, children }: { label: string; hint?: string; error?: string; children: Snippet } = $props();
</script>

<fieldset class="stack tight">
  <legend>{label}</legend>
  {#if hint}<small class="muted"><Description text={hint} /></small>{/if}
  {@render children()}
  {#if error}<small class="bad toned"><Description text={error} /></small>{/if}
</fieldset>

<style>
  fieldset {
    grid-column: 1 / -1;
    margin: 0;
    padding: 0;
    border: 0;
  }

  legend {
    padding: 0 0 2px;
    font-weight: 500;
  }

  small {
    font-size: 0.75rem;
    overflow-wrap: anywhere;
  }
</style>
