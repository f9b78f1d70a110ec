<!-- @component Renders loaded data, a placeholder while it loads, and the error of a failed load. -->
<script lang="ts" generics="T">
  import type { Snippet } from 'svelte';
  import type { Load } from '../load.svelte';
  import { live } from '../live.svelte';
  import Problem from './Problem.svelte';

  let { of, children }: { of: Load<T>; children: Snippet<[T]> } = $props();
  // While the node is unreachable, the layout shows one warning for the whole page.
  const isReported = $derived(live.state === 'broken' && of.value !== undefined);
</script>

{#if !isReported}<Problem error={of.error} retry={of.reload} />{/if}
{#if of.value !== undefined}
  {@render children(of.value)}
{:else if of.loading}
  <div class="loading muted" aria-busy="true">Loading…</div>
{/if}

<style>
  .loading {
    padding: 24px;
    text-align: center;
    /* The delay prevents a flicker on fast responses. */
    animation: appear 0s 0.3s backwards;
  }

  @keyframes appear {
    from {
      visibility: hidden;
    }
  }
</style>
