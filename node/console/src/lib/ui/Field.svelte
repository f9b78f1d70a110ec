<!-- @component A label and an optional hint for one input. -->
<script lang="ts">
  import type { Snippet } from 'svelte';

  let { label, hint, children }: { label: string; hint?: string; children: Snippet } = $props();
  const id = $props.id();

  function connect(field: HTMLElement) {
    const input = field.querySelector('input, select, textarea');
    if (!input) return;
    input.id = id;
    if (hint) input.setAttribute('aria-describedby', `${id}-hint`);
  }
</script>

<div class="field" {@attach connect}>
  <label for={id}>{label}</label>
  {@render children()}
  {#if hint}<small id="{id}-hint" class="muted">{hint}</small>{/if}
</div>

<style>
  .field {
    display: flex;
    flex-direction: column;
    gap: 4px;
    min-width: 0;
  }

  label {
    font-weight: 500;
  }

  small {
    font-size: 0.75rem;
  }
</style>
