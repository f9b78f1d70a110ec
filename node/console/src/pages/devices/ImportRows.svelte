<!-- @component Rows of an import, with failed ones first. `total` also counts the rows that the node did not list. -->
<script lang="ts">
  import type { Schemas } from '$lib/api';
  import { count } from '$lib/format';
  import Description from '$lib/parts/Description.svelte';
  import { Button, Card, Status } from '$lib/ui';

  let { label, rows, total }: { label: string; rows: Schemas['DeviceImportRow'][]; total: number } = $props();

  const PAGE = 8;
  const STATUSES = {
    failed: { tone: 'bad', label: 'error' },
    updated: { tone: 'info', label: 'update' },
    created: { tone: 'ok', label: 'new' },
    unchanged: { tone: 'idle', label: 'unchanged' },
  } as const;
  let first = $state(0);
  const sorted = $derived(Object.keys(STATUSES).flatMap((status) => rows.filter((row) => row.status === status)));

  function values(value: unknown, path: string[] = []): string[] {
    if (Array.isArray(value)) return value.flatMap((item) => values(item, path));
    if (typeof value === 'object' && value)
      return Object.entries(value).flatMap(([name, inner]) => values(inner, [...path, name]));
    return [`${path.join('.')}: ${typeof value === 'string' ? value : JSON.stringify(value)}`];
  }
</script>

{#if rows.length > 0}
  <Card flush>
    <table class="table" aria-label={label}>
      <thead><tr><th class="num">Line</th><th>Device</th><th>Status</th><th>Details</th></tr></thead>
      <tbody>
        {#each sorted.slice(first, first + PAGE) as { line, id, status, detail } (line)}
          <tr>
            <td class="num muted">{line}</td>
            <td><bdi class="truncate" title={id}>{id}</bdi></td>
            <td><Status {...STATUSES[status]} /></td>
            <td>
              {#if status === 'failed'}
                <bdi><Description text={detail} /></bdi>
              {:else}
                <div class="row values">
                  {#each values(JSON.parse(detail || '{}')) as text, at (at)}
                    <bdi class="chip truncate" title={text}>{text}</bdi>
                  {/each}
                </div>
              {/if}
            </td>
          </tr>
        {/each}
      </tbody>
    </table>
  </Card>
{/if}
{#if rows.length > PAGE}
  <div class="row">
    <Button small disabled={first === 0} onclick={() => (first -= PAGE)}>Previous</Button>
    <Button small disabled={first + PAGE >= rows.length} onclick={() => (first += PAGE)}>Next</Button>
    <span class="muted">
      {count(first + 1)}–{count(Math.min(first + PAGE, rows.length))} of {count(rows.length)}
      {#if total > rows.length}({count(total - rows.length)} more are not listed){/if}
    </span>
  </div>
{/if}

<style>
  .values {
    gap: 4px;
  }
</style>
