<!-- @component A row of key figures, each with an optional link. -->
<script lang="ts" module>
  import type { Tone } from '../ui';

  export interface Stat {
    label: string;
    value: string;
    note?: string;
    tone?: Tone;
    href?: string;
  }
</script>

<script lang="ts">
  import { Status } from '../ui';

  let { stats }: { stats: Stat[] } = $props();
</script>

<div class="figures">
  {#each stats as { label, value, note, tone, href } (label)}
    <svelte:element this={href ? 'a' : 'div'} class="figure" {href}>
      <span class="muted">
        {#if tone}<Status {tone} {label} />{:else}{label}{/if}
      </span>
      <span>
        <strong>{value}</strong>
        {#if note}<span class="muted">{note}</span>{/if}
      </span>
    </svelte:element>
  {/each}
</div>

<style>
  .figures {
    display: flex;
    flex-wrap: wrap;
    overflow: hidden;
    border: 1px solid var(--border);
    border-radius: 8px;
    background: var(--surface);
  }

  .figure {
    display: grid;
    flex: 1 1 112px;
    align-content: start;
    padding: 10px 14px 9px;
    color: inherit;
    text-decoration: none;
    box-shadow:
      -1px 0 var(--border),
      0 -1px var(--border);
    outline-offset: -2px;
  }

  a.figure:hover {
    background: var(--raised);
  }

  strong {
    margin-right: 2px;
    font-size: 1.375rem;
    font-variant-numeric: tabular-nums;
    letter-spacing: -0.02em;
  }
</style>
