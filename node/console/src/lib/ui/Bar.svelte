<!-- @component A stacked bar. Even the smallest part stays visible. -->
<script lang="ts">
  import { count } from '../format';
  import type { Tone } from './tone';

  let { parts }: { parts: { value: number; tone: Tone; label: string }[] } = $props();
  const shown = $derived(parts.filter((part) => part.value > 0));
  const text = $derived(shown.map((part) => `${count(part.value)} ${part.label}`).join(', ') || 'none');
</script>

<div class={['bar', { none: shown.length === 0 }]} role="img" aria-label={text} title={text}>
  {#each shown as part (part.label)}<span class={part.tone} style:flex-grow={part.value}></span>{/each}
</div>

<style>
  .bar {
    display: flex;
    gap: 2px;
    min-width: 56px;
    height: 6px;
    overflow: hidden;
    border-radius: 3px;
  }

  .none {
    background: var(--idle-soft);
  }

  span {
    flex-basis: 3px;
    background: var(--tone-fill);
  }
</style>
