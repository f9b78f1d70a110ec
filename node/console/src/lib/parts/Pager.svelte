<!--
@component
Pagination buttons. The cursor is stored in the URL, so the browser's Back button returns to the previous page.
-->
<script lang="ts">
  import { router } from '../router.svelte';
  import { Button } from '../ui';

  let { next }: { next: string | null | undefined } = $props();
  const go = (cursor: string | null | undefined) => router.set({ cursor }, { push: true });
</script>

{#if next || router.param('cursor')}
  <div class="row">
    <Button small disabled={!router.param('cursor')} onclick={() => go(null)}>First page</Button>
    <Button small disabled={!next} onclick={() => go(next)}>Next page</Button>
  </div>
{/if}

<style>
  div {
    justify-content: end;
    padding: 8px 14px;
    border-top: 1px solid var(--border);
  }
</style>
