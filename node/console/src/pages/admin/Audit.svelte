<script lang="ts">
  import { action } from '$lib/action.svelte';
  import { raw, request, type Schemas } from '$lib/api';
  import { download } from '$lib/download';
  import { load } from '$lib/load.svelte';
  import Filter from '$lib/parts/Filter.svelte';
  import PartialDataWarning from '$lib/parts/PartialDataWarning.svelte';
  import Pager from '$lib/parts/Pager.svelte';
  import { router } from '$lib/router.svelte';
  import { Button, Card, Dialog, Diff, Loaded, Problem, Status, Time, type Tone } from '$lib/ui';

  const FILTERS = { by: 'User or token', kind: 'Kind', name: 'Name', device: 'Device' };

  const filters = () => Object.fromEntries(Object.keys(FILTERS).map((name) => [name, router.param(name)]));
  const log = load(
    (signal) =>
      request<Schemas['AuditEntries']>('GET', '/api/v1/audit', {
        query: { ...filters(), cursor: router.param('cursor'), limit: 50 },
        signal,
      }),
    { every: 15 },
  );
  const save = action(async () => {
    const answer = await raw('GET', '/api/v1/audit', { query: filters(), headers: { Accept: 'application/x-ndjson' } });
    download('audit.ndjson', [await answer.blob()], 'application/x-ndjson');
  });
  let opened = $state.raw<Schemas['AuditEntry']>();

  function outcome(status: number): { tone: Tone; label: string } {
    if (status < 400) return { tone: 'ok', label: 'succeeded' };
    return status >= 500 ? { tone: 'warn', label: 'unknown' } : { tone: 'bad', label: 'rejected' };
  }
</script>

<PartialDataWarning shards={log.value?.missing_shards} />
<Card flush title="Audit entries">
  {#snippet actions()}
    {#each Object.entries(FILTERS) as [name, label] (name)}<Filter {name} {label} />{/each}
    <Button icon="download" aria-label="Export" title="Export" pending={save.pending} onclick={() => save.run()} />
  {/snippet}
  <Problem error={save.error} />
  <Loaded of={log}>
    {#snippet children({ items, next })}
      {#if items.length === 0 && log.value?.missing_shards?.length}
        <p class="muted">No entries on the shards that responded.</p>
      {:else if items.length === 0}
        <p class="muted">No entries found{next ? ' on this page. The next page may have some' : ''}.</p>
      {:else}
        <table class="table">
          <thead>
            <tr>
              <th class="wide-only">Time</th><th>User or token</th><th>Action</th><th class="wide-only">Outcome</th><th>
                <span class="sr-only">Details</span>
              </th>
            </tr>
          </thead>
          <tbody>
            {#each items as entry (entry.id)}
              <tr>
                <td class="muted wide-only"><Time absolute at={entry.at} /></td>
                <td><bdi class="truncate" title={entry.by}>{entry.by}</bdi></td>
                <td class="what">
                  {entry.verb}
                  {entry.kind} <strong><bdi>{entry.name}</bdi></strong>
                  {#if entry.device && entry.device !== entry.name}of <bdi>{entry.device}</bdi>{/if}
                </td>
                <td class="nowrap wide-only">
                  <Status {...outcome(entry.status)} />
                  {#if entry.count > 1}<span class="chip">{entry.count} times</span>{/if}
                </td>
                <td class="num"><Button small variant="quiet" onclick={() => (opened = entry)}>Details</Button></td>
              </tr>
            {/each}
          </tbody>
        </table>
      {/if}
      <Pager {next} />
    {/snippet}
  </Loaded>
</Card>

{#if opened}
  <Dialog
    wide
    title="{opened.by}: {opened.verb} {opened.kind} {opened.name ?? ''}"
    onclose={() => (opened = undefined)}
  >
    <dl class="facts">
      <dt>Time</dt>
      <dd><Time absolute at={opened.at} /></dd>
      <dt>Outcome</dt>
      <dd><Status {...outcome(opened.status)} /> <span class="muted">status {opened.status}</span></dd>
      <dt>IP address</dt>
      <dd>{opened.address ?? '–'}</dd>
      <dt>Authentication</dt>
      <dd>
        {opened.proof === 'jwt' ? 'JWT, verified by the authorizer' : opened.proof}
        <code class="muted">{opened.proof_id}</code>
      </dd>
      <dt>Request ID</dt>
      <dd><code>{opened.request_id}</code></dd>
    </dl>
    {#if opened.before ?? opened.after}<Diff
        before={opened.before ?? undefined}
        after={opened.after ?? undefined}
      />{/if}
  </Dialog>
{/if}

<style>
  .what {
    overflow-wrap: anywhere;
  }

  strong {
    font-weight: 500;
  }
</style>
