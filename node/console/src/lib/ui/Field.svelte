<!-- @component The label, hint and error of one input. -->
<script lang="ts">
  import type { Snippet } from 'svelte';
  import Description from '../parts/Description.svelte';

  interface Props {
    label: string;
    hint?: string;
    error?: string;
    /** Marks the field as required. It does not validate the input. */
    required?: boolean;
    children: Snippet;
  }

  let { label, hint, error, required, children }: Props = $props();
  const id = $props.id();

  function connect(field: HTMLElement) {
    const input = field.querySelector('input, select, textarea');
    if (!input) return;
    input.id = id;
    if (!hint && !error) return;
    input.setAttribute('aria-describedby', [error && `${id}-error`, hint && `${id}-hint`].filter(Boolean).join(' '));
    if (error) input.ariaInvalid = 'true';
    return () => {
      input.removeAttribute('aria-describedby');
      input.ariaInvalid = null;
    };
  }
</script>

<div class="field" {@attach connect}>
  <div>
    <label for={id}>{label}</label>
    {#if required}<small class="muted">required</small>{/if}
  </div>
  {@render children()}
  {#if error}<small id="{id}-error" class="bad toned"><Description text={error} /></small>{/if}
  {#if hint}<small id="{id}-hint" class="muted"><Description text={hint} /></small>{/if}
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
    overflow-wrap: anywhere;
  }

  .field :global([aria-invalid='true']) {
    border-color: var(--bad);
  }
</style>
