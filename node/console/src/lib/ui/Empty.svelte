<!-- @component An empty state, with an optional command that creates the first item. -->
<script lang="ts">
  import type { Snippet } from 'svelte';
  import Command from './Command.svelte';

  let { title, command, children }: { title: string; command?: string; children?: Snippet } = $props();
</script>

<div class="empty">
  <strong>{title}</strong>
  {#if children}<div class="muted">{@render children()}</div>{/if}
  {#if command}<Command text={command} />{/if}
</div>

<style>
  .empty {
    display: flex;
    flex-direction: column;
    align-items: center;
    gap: 8px;
    max-width: 640px;
    margin: 0 auto;
    padding: 28px 14px;
    text-align: center;
    overflow-wrap: anywhere;
  }
</style>
