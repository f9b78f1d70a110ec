<script lang="ts">
  import type { Snippet } from 'svelte';

  interface Props {
    title?: string;
    actions?: Snippet;
    /** Removes the padding, for tables. Wide content scrolls. */
    flush?: boolean;
    children: Snippet;
  }

  let { title, actions, flush = false, children }: Props = $props();
  let [outer, inner] = $state([0, 0]);
</script>

<section class="card" aria-label={title}>
  {#if title || actions}
    <header class="row">
      {#if title}<h2>{title}</h2>{/if}
      {#if actions}<div class="row">{@render actions()}</div>{/if}
    </header>
  {/if}
  {#if flush}
    <!-- A scrollable area must be reachable by keyboard. -->
    <!-- svelte-ignore a11y_no_noninteractive_tabindex -->
    <div class="flush" bind:clientWidth={outer} tabindex={inner > outer ? 0 : undefined}>
      <div class="wide" bind:clientWidth={inner}>{@render children()}</div>
    </div>
  {:else}
    <div class="body">{@render children()}</div>
  {/if}
</section>

<style>
  .card {
    min-width: 0;
    border: 1px solid var(--border);
    border-radius: 8px;
    background: var(--surface);
  }

  header {
    justify-content: space-between;
    min-height: 41px;
    padding: 5px 14px;
    border-bottom: 1px solid var(--border);
  }

  .body {
    padding: 14px;
  }

  .flush {
    position: relative;
    overflow-x: auto;
    border-radius: inherit;
  }

  .wide:has(> :global(table)) {
    min-width: min-content;
  }

  .wide > :global(:is(.notice, p)) {
    margin: 14px;
  }
</style>
