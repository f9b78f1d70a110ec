<!-- @component Shows what was loaded; before that a placeholder, and beside it why it could not be renewed. -->
<script lang="ts" generics="T">
  import type { Snippet } from 'svelte';
  import type { Load } from '../load.svelte';
  import { live } from '../live.svelte';
  import Problem from './Problem.svelte';

  let { of, children }: { of: Load<T>; children: Snippet<[T]> } = $props();
  // While the node is away the layout says so, once for all.
  const isSaid = $derived(live.state === 'broken' && of.value !== undefined);
</script>

{#if !isSaid}<Problem error={of.error} retry={of.reload} />{/if}
{#if of.value !== undefined}
  {@render children(of.value)}
{:else if of.loading}
  <div class="loading muted" aria-busy="true">Loading…</div>
{/if}

<style>
  .loading {
    padding: 24px;
    text-align: center;
    /* What comes at once is not announced by a flicker. */
    animation: appear 0s 0.3s backwards;
  }

  @keyframes appear {
    from {
      visibility: hidden;
    }
  }
</style>
