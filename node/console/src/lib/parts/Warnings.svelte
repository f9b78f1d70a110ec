<!-- @component The node's reasons why a resource has no effect. -->
<script lang="ts">
  import { capitalize } from '../format';
  import Description from './Description.svelte';

  let { warnings = [] }: { warnings?: string[] } = $props();
</script>

{#if warnings.length > 0}
  <div class="notice warn stack tight" role="status" aria-label="Warnings">
    {#each warnings as warning, at (at)}<p><Description text={capitalize(warning)} /></p>{/each}
  </div>
{/if}
