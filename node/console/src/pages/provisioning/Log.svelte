<script lang="ts">
  import { api, ok } from '$lib/api';
  import { humanize } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import Filter from '$lib/parts/Filter.svelte';
  import PartialDataWarning from '$lib/parts/PartialDataWarning.svelte';
  import Pager from '$lib/parts/Pager.svelte';
  import { link, router } from '$lib/router.svelte';
  import { Card, Empty, Loaded, Status, Time } from '$lib/ui';

  const log = load(
    (signal) => {
      const query = {
        device: router.param('device') || undefined,
        cursor: router.param('cursor') || undefined,
        limit: 50,
      };
      return ok(api.GET('/api/v1/provisioning/log', { params: { query }, signal }));
    },
    { every: 10 },
  );
  const tone = (outcome: string) =>
    ['accepted', 'repeated'].includes(outcome) ? 'ok' : outcome === 'waiting' ? 'warn' : 'bad';
</script>

<PartialDataWarning shards={log.value?.missing_shards} />
<Card flush title="Provisioning requests">
  {#snippet actions()}<Filter name="device" label="Device" />{/snippet}
  <Loaded of={log}>
    {#snippet children({ items, next })}
      {#if items.length > 0}
        <table class="table">
          <thead>
            <tr>
              <th>Time</th><th>Device</th><th>Outcome</th><th class="wide-only">Method</th><th class="wide-only">
                Requested by
              </th>
            </tr>
          </thead>
          <tbody>
            {#each items as entry, at (at)}
              <tr>
                <td class="muted"><Time at={entry.at} /></td>
                <td>
                  {#if entry.device && entry.outcome === 'accepted'}<a
                      class="truncate"
                      href={link.device(entry.device)}
                    >
                      {entry.device}
                    </a>
                  {:else}<span class="truncate">{entry.device ?? '–'}</span>{/if}
                </td>
                <td>
                  <Status
                    tone={tone(entry.outcome)}
                    label={humanize(entry.outcome.replace(/([a-z])([A-Z])/g, '$1 $2'))}
                  />
                  {#if entry.count > 1}<span class="chip">{entry.count} times</span>{/if}
                  {#if entry.why}<p class="muted">{entry.why}</p>{/if}
                </td>
                <td class="nowrap wide-only">{entry.door}</td>
                <td class="wide-only">
                  <bdi class="truncate" title={entry.by}>{entry.by}</bdi><span class="muted">{entry.address}</span>
                </td>
              </tr>
            {/each}
          </tbody>
        </table>
      {:else if router.param('device') || next || log.value?.missing_shards?.length}
        <p class="muted">No requests found{next ? ' on this page. The next page may have some' : ''}.</p>
      {:else}
        <Empty title="No provisioning requests yet" command="umbel device register --help">
          This log lists each request for a device certificate. For a rejected request, it shows the reason and the
          remedy.
        </Empty>
      {/if}
      <Pager {next} />
    {/snippet}
  </Loaded>
</Card>
