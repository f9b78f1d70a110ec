<!-- @component The link of an edge site, and the conflicts from changes on both ends. -->
<script lang="ts">
  import { action } from '$lib/action.svelte';
  import { api, ok, type Schemas } from '$lib/api';
  import { capitalize, count, duration } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import Pager from '$lib/parts/Pager.svelte';
  import { link, router } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { linkStatus, formatBacklog } from '$lib/site-links';
  import { Button, Card, Loaded, Problem, Status, Time } from '$lib/ui';

  let { name }: { name: string } = $props();

  const SHOWN = 10;
  /** A smaller clock offset can be network latency. */
  const SKEW_THRESHOLD_MS = 30_000;

  const path = $derived({ name });
  const links = load((signal) => ok(api.GET('/api/v1/site-links', { signal })), { every: 5 });
  const own = $derived(links.value?.items.find(({ site }) => site === name));
  const hasLog = $derived(own !== undefined && session.may('shadows'));
  const conflicts = load(
    async (signal) => {
      const query = { limit: SHOWN, cursor: router.param('cursor') || undefined };
      return hasLog ? ok(api.GET('/api/v1/sites/{name}/conflicts', { params: { path, query }, signal })) : null;
    },
    { every: 15 },
  );
  const sync = action(async () => {
    await ok(api.POST('/api/v1/sites/{name}/link/sync', { params: { path } }));
    links.reload();
    conflicts.reload();
  });
</script>

{#snippet write(label: string, { end, at, value }: Schemas['SiteWrite'])}
  <dt>{label}</dt>
  <dd>
    <code>{value === null || value === undefined ? 'removed' : JSON.stringify(value)}</code>
    <span class="muted">{end === 'site' ? 'at the site' : 'in the cloud'}, <Time {at} absolute /></span>
  </dd>
{/snippet}

{#if own}
  <div class="grid">
    <Card title={own.end === 'site' ? 'Link to the cloud' : 'Link to the site'}>
      {#snippet actions()}
        {#if own.end === 'site' && session.may('devices', 'write')}
          <Button small pending={sync.pending} onclick={() => sync.run()}>Sync now</Button>
        {/if}
      {/snippet}
      <Problem error={sync.error} />
      <dl class="facts">
        <dt>State</dt>
        <dd><Status {...linkStatus(own)} /></dd>
        <dt>Last exchange</dt>
        <dd>
          <Time at={own.last_exchange_at} />
          <span class="muted">
            every {duration(own.every_seconds * 1000)}{own.live ? ', and after each change' : ''}
          </span>
        </dd>
        <dt>To send</dt>
        <dd>
          {formatBacklog(own)}
          {#if own.oldest_unsent_at}<span class="muted">oldest change <Time at={own.oldest_unsent_at} /></span>{/if}
        </dd>
        <dt>To receive</dt>
        <dd>{count(own.to_receive)} <span class="muted">at the last exchange</span></dd>
        {#if Math.abs(own.clock_offset_ms) > SKEW_THRESHOLD_MS}
          <dt>Remote clock</dt>
          <dd>{duration(Math.abs(own.clock_offset_ms))} {own.clock_offset_ms > 0 ? 'ahead' : 'behind'}</dd>
        {/if}
        {#if own.last_error}
          <dt>Last error</dt>
          <dd>{own.last_error.message} <span class="muted"><Time at={own.last_error.at} /></span></dd>
        {/if}
      </dl>
    </Card>

    {#if hasLog}
      <Card flush title="Conflicts">
        <Loaded of={conflicts}>
          {#snippet children(page)}
            {#each page?.items ?? [] as one, at (at)}
              <details open={at === 0}>
                <summary>
                  <bdi>{[one.device, one.kind, one.name, one.member].filter(Boolean).join(' ')}</bdi>
                  <span class="muted"><Time at={one.at} /></span>
                </summary>
                <p>
                  {capitalize(one.explanation)}.
                  {#if one.device}<a href={link.device(one.device)}>Show the device</a>{/if}
                </p>
                <dl class="facts">{@render write('Kept', one.kept)}{@render write('Discarded', one.lost)}</dl>
              </details>
            {:else}
              <p class="muted none">No conflicts as of the last exchange.</p>
            {/each}
            <Pager next={page?.next} />
          {/snippet}
        </Loaded>
      </Card>
    {/if}
  </div>
{/if}

<style>
  details,
  .none {
    padding: 6px 14px;
    overflow-wrap: anywhere;
  }

  summary,
  details p {
    padding: 3px 0;
  }
</style>
