<!-- @component The differences between two JSON values. -->
<script lang="ts">
  import { differences } from '../diff';

  /** `path` is the dotted path of the values, if they are part of a document. */
  let { before, after, path }: { before: unknown; after: unknown; path?: string } = $props();
  const rows = $derived(differences(before, after, path));
</script>

{#snippet line(sign: string, word: string, tone: string, path: string, value: unknown)}
  <div class="line mono {tone}">
    <span class="toned" aria-hidden="true">{sign}</span><span class="sr-only">{word}</span>
    <span>
      {#if path}<bdi>{path}</bdi>:{/if} <bdi class="toned">{JSON.stringify(value)}</bdi>
    </span>
  </div>
{/snippet}

{#if rows.length === 0}
  <p class="muted">No differences.</p>
{:else}
  <div class="diff">
    {#each rows as row, index (index)}
      {#if row.before !== undefined}{@render line('−', 'before', 'bad', row.path, row.before)}{/if}
      {#if row.after !== undefined}{@render line('+', 'after', 'ok', row.path, row.after)}{/if}
    {/each}
  </div>
{/if}

<style>
  .diff {
    position: relative;
    overflow: hidden;
    border-radius: var(--radius);
  }

  .line {
    display: flex;
    gap: 10px;
    padding: 2px 10px;
    background: var(--tone-soft);
    overflow-wrap: anywhere;
  }
</style>
