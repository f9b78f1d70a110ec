<!-- @component The planned import action for each row. Invalid rows come first. -->
<script lang="ts">
  import { count } from '$lib/format';
  import { Button, Card, Status } from '$lib/ui';
  import { savedValues, type Sheet } from './sheet';

  let { sheet, existing }: { sheet: Sheet; existing: Set<string> } = $props();

  const PAGE = 8;
  let first = $state(0);
  const invalid = $derived(sheet.rows.filter((row) => row.error));
  const rows = $derived([...invalid, ...sheet.rows.filter((row) => !row.error)]);
</script>

<p class="notice {invalid.length > 0 ? 'warn' : 'info'}" role="status">
  <strong>{count(rows.length - invalid.length - existing.size)} new</strong>, {count(existing.size)} existing,
  {count(invalid.length)} invalid. The import creates only the new devices, and never changes an existing one.
</p>
{#each sheet.notes as note (note)}<p class="notice idle">{note}</p>{/each}
<Card flush>
  <table class="table" aria-label="Preview">
    <thead><tr><th class="num">Line</th><th>Device</th><th>Status</th><th>Details</th></tr></thead>
    <tbody>
      {#each rows.slice(first, first + PAGE) as { line, id, draft, error } (line)}
        <tr>
          <td class="num muted">{line}</td>
          <td><bdi class="truncate" title={id}>{id}</bdi></td>
          {#if error}
            <td><Status tone="bad" label="invalid" /></td>
            <td>{error}</td>
          {:else if existing.has(id)}
            <td><Status tone="idle" label="exists" /></td>
            <td class="muted">Stays unchanged.</td>
          {:else}
            <td><Status tone="ok" label="new" /></td>
            <td>
              <div class="row values">
                {#each savedValues(draft) as text, at (at)}<bdi class="chip truncate" title={text}>{text}</bdi>{/each}
              </div>
            </td>
          {/if}
        </tr>
      {/each}
    </tbody>
  </table>
</Card>
{#if rows.length > PAGE}
  <div class="row">
    <Button small disabled={first === 0} onclick={() => (first -= PAGE)}>Previous</Button>
    <Button small disabled={first + PAGE >= rows.length} onclick={() => (first += PAGE)}>Next</Button>
    <span class="muted">{count(first + 1)}–{count(Math.min(first + PAGE, rows.length))} of {count(rows.length)}</span>
  </div>
{/if}

<style>
  .values {
    gap: 4px;
  }
</style>
