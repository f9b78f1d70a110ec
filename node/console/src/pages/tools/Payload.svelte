<!-- @component A message payload, as text or in Base64. -->
<script lang="ts">
  import type { Schemas } from '$lib/api';

  let { payload }: { payload: Schemas['Payload'] | null | undefined } = $props();
  const PREVIEW_LENGTH = 300;
  let isOpen = $state(false);
  const text = $derived(payload?.text ?? payload?.base64 ?? '');
</script>

{#if text}
  <pre>{#if payload?.base64}<span class="chip">Base64</span>
    {/if}<bdi dir="ltr">{isOpen ? text : text.slice(0, PREVIEW_LENGTH)}</bdi>{#if text.length > PREVIEW_LENGTH}<button
        aria-expanded={isOpen}
        onclick={() => (isOpen = !isOpen)}>{isOpen ? 'less' : '… more'}</button
      >{/if}</pre>
{/if}

<style>
  pre {
    color: var(--muted);
  }

  button {
    border: 0;
    background: none;
    color: var(--accent);
    cursor: pointer;
  }
</style>
