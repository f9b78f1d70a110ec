<script lang="ts">
  import { api, ok } from '$lib/api';
  import { words } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import Filter from '$lib/parts/Filter.svelte';
  import Missing from '$lib/parts/Missing.svelte';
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

<Missing shards={log.value?.missing_shards} />
<Card flush title="Who asked for a certificate">
  {#snippet actions()}<Filter name="device" label="Device" />{/snippet}
  <Loaded of={log}>
    {#snippet children({ items, next })}
      {#if items.length > 0}
        <table class="table">
          <thead>
            <tr>
              <th>When</th><th>Device</th><th>Outcome</th><th class="wide-only">Door</th><th class="wide-only">Who</th>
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
                  <Status tone={tone(entry.outcome)} label={words(entry.outcome.replace(/([a-z])([A-Z])/g, '$1 $2'))} />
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
      {:else if router.param('device') || next}
        <p class="muted">Nothing {next ? 'so far; there may be more on the next page' : 'of this device'}.</p>
      {:else}
        <Empty title="No device has asked yet" command="umbel device register --help">
          Each try of a device to get its certificate stands here, with the cause of a refusal and what to do.
        </Empty>
      {/if}
      <Pager {next} />
    {/snippet}
  </Loaded>
</Card>
