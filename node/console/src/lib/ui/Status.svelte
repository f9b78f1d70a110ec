<!-- @component A status as shape and label, so that it does not depend on color alone. -->
<script lang="ts">
  import type { Tone } from './tone';

  /** `bare` shows only the shape, and keeps the label for screen readers. */
  let { tone, label, bare = false }: { tone: Tone; label: string; bare?: boolean } = $props();

  const SHAPES: Record<Tone, string> = {
    ok: 'M5 1a4 4 0 1 0 0 8 4 4 0 0 0 0-8',
    warn: 'M5 .5 10 9.3H0z',
    bad: 'M1 1h8v8H1z',
    idle: 'M5 .8a4.2 4.2 0 1 0 0 8.4A4.2 4.2 0 0 0 5 .8m0 1.4a2.8 2.8 0 1 1 0 5.6 2.8 2.8 0 0 1 0-5.6',
    info: 'M5 0l5 5-5 5-5-5z',
  };
</script>

<span class="status {tone}" title={bare ? label : undefined}>
  <svg viewBox="0 0 10 10" width="9" height="9" aria-hidden="true"><path d={SHAPES[tone]} /></svg>
  <span class={{ 'sr-only': bare }}>{label}</span>
</span>

<style>
  .status {
    position: relative;
    display: inline-flex;
    align-items: baseline;
    gap: 6px;
    color: var(--tone);
    white-space: nowrap;
  }

  /* A healthy status is not highlighted. */
  .ok {
    color: inherit;
  }

  svg {
    flex: none;
    fill: var(--tone);
  }
</style>
