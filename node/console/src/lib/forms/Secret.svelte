<!-- @component The input for a secret. An empty input keeps the stored secret, and `null` removes it. -->
<script lang="ts">
  import { Button } from '../ui';
  import { STORED_SECRET } from './schema';
  import { textOf, validity } from './values';

  interface Props {
    label: string;
    value: unknown;
    isStored: boolean;
    multiline: boolean;
    onchange: (value: unknown) => void;
  }

  let { label, value, isStored, multiline, onchange }: Props = $props();

  // Separate from `value`, so that a secret can begin with "set".
  let typed = $state('');
  const text = $derived(value === STORED_SECRET ? typed : textOf(value));
  const placeholder = $derived(
    !isStored ? '' : value === null ? 'Removed when you save' : 'Stored. Type to replace it.',
  );
  // The node would keep the stored secret instead of saving this text.
  const error = $derived(text === STORED_SECRET ? `A secret cannot be "${STORED_SECRET}". Choose another.` : undefined);
  const verb = $derived(value === null ? 'Keep' : 'Remove');

  function enter(next: string) {
    typed = next;
    onchange(next || (isStored ? STORED_SECRET : undefined));
  }
</script>

<div class="row">
  {#if multiline}
    <textarea class="mono grow" rows="3" spellcheck="false" {placeholder} bind:value={() => text, enter}></textarea>
  {:else}
    <input
      class="grow"
      type="password"
      autocomplete="new-password"
      {placeholder}
      bind:value={() => text, enter}
      {@attach validity(error)}
    />
  {/if}
  {#if isStored}
    <Button aria-label="{verb} {label}" onclick={() => (value === null ? enter('') : onchange(null))}>{verb}</Button>
  {/if}
</div>
