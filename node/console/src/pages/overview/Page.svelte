<script lang="ts">
  import { untrack } from 'svelte';
  import { api, ok } from '$lib/api';
  import { catalog } from '$lib/catalog';
  import { clock } from '$lib/clock.svelte';
  import { total, loadFleet } from '$lib/fleet';
  import { count } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import { NODE_TONES, nodeCount } from '$lib/nodes';
  import PartialDataWarning from '$lib/parts/PartialDataWarning.svelte';
  import LocationTable from '$lib/parts/LocationTable.svelte';
  import DownReasons from '$lib/parts/DownReasons.svelte';
  import RolloutTable from '$lib/parts/RolloutTable.svelte';
  import DeviceStats from '$lib/parts/DeviceStats.svelte';
  import OfflineTrend from '$lib/parts/OfflineTrend.svelte';
  import { term } from '$lib/query';
  import { link } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Button, Card, Empty, Loaded, Page, Status } from '$lib/ui';
  import { findIssues, isWaiting } from './attention';
  import IssueRow from './IssueRow.svelte';
  import Throughput from './Throughput.svelte';

  const ISSUES_SHOWN = 6;
  const PLACES_SHOWN = 5;
  /** The most rollouts whose executions are read to find absent devices. */
  const ROLLOUTS_CHECKED = 5;

  const fleet = loadFleet();
  const alerts = load(
    async (signal) => {
      if (!session.may('alerts')) return undefined;
      return ok(api.GET('/api/v1/alerts', { params: { query: { state: 'open', limit: 1000 } }, signal }));
    },
    { every: 5 },
  );
  const deliveries = load(
    async (signal) => {
      if (!session.may('alerts')) return undefined;
      const { items } = await ok(api.GET('/api/v1/deliveries', { signal }));
      if (items.length === 0 || !session.may('channels')) return items;
      // The log keeps the deliveries of deleted channels.
      const existing = new Set((await catalog.all('channels', signal)).map(({ name }) => name));
      return items.filter(({ channel }) => existing.has(channel));
    },
    { on: ['catalog'], every: 30 },
  );
  const cluster = load(
    async (signal) => {
      if (!session.may('cluster')) return undefined;
      const [whole, nodes, readiness, overload, quarantine] = await Promise.all([
        ok(api.GET('/api/v1/cluster', { signal })),
        ok(api.GET('/api/v1/cluster/nodes', { signal })),
        // Errors of these requests are ignored, because the node list shows their cause.
        api.GET('/readyz', { params: { query: { verbose: '' } }, signal }),
        api.GET('/api/v1/cluster/overload', { signal }),
        session.may('devices') ? api.GET('/api/v1/quarantine', { signal }) : undefined,
      ]);
      return {
        ...whole,
        items: nodes.items,
        warnings: [...whole.warnings, ...(readiness.data?.warnings ?? [])],
        overload: overload.data?.items,
        quarantined: quarantine?.data?.items,
      };
    },
    { every: 10 },
  );
  const rollouts = load(
    async (signal) => {
      if (!session.may('rollouts')) return undefined;
      const all = await ok(api.GET('/api/v1/rollout-status', { signal }));
      const waiting = all.items
        .filter((rollout) =>
          isWaiting(
            rollout,
            untrack(() => clock.now),
          ),
        )
        .slice(0, ROLLOUTS_CHECKED);
      const query = { status: ['queued', 'sent'], limit: 20 };
      const stalled = waiting.map(async ({ name }) => {
        const { data } = await api.GET('/api/v1/rollouts/{name}/executions', {
          params: { path: { name }, query },
          signal,
        });
        return data?.items.length && data.items.every(({ code }) => code === 'DEVICE_ABSENT') ? [name] : [];
      });
      return { ...all, stalled: (await Promise.all(stalled)).flat() };
    },
    { on: ['catalog'], every: 10 },
  );
  const rules = load(
    async (signal) => (session.scope('rules') === '*' ? ok(api.GET('/api/v1/rule-statuses', { signal })) : undefined),
    { every: 30 },
  );

  const sources = { devices: fleet, alerts, notifications: deliveries, 'the cluster': cluster, rollouts, rules };
  const unknown = $derived(Object.entries(sources).filter(([, source]) => source.error));
  const isLoading = $derived(Object.values(sources).some((source) => source.loading));
  const all = $derived(
    findIssues({
      now: untrack(() => clock.now),
      alerts: alerts.value,
      rules: rules.value?.items,
      deliveries: deliveries.value,
      fleet: fleet.value,
      cluster: cluster.value,
      nodes: cluster.value?.items,
      warnings: cluster.value?.warnings,
      overload: cluster.value?.overload,
      quarantined: cluster.value?.quarantined,
      rollouts: rollouts.value?.items,
      stalled: rollouts.value?.stalled,
    }),
  );
  let isWhole = $state(false);
</script>

<Page title="Overview">
  {#snippet actions()}{#if session.scope('streams') === '*'}<Throughput />{/if}{/snippet}
  {#if all.length > 0}
    <Card flush title="Needs attention">
      {#snippet actions()}
        {#if all.length > ISSUES_SHOWN}
          <Button small variant="quiet" onclick={() => (isWhole = !isWhole)}>
            {isWhole ? 'Show fewer' : `Show all ${all.length}`}
          </Button>
        {/if}
      {/snippet}
      <ul>
        {#each isWhole ? all : all.slice(0, ISSUES_SHOWN) as issue, at (issue.key)}
          <IssueRow {issue} isFirst={at === 0} />
        {/each}
      </ul>
    </Card>
  {:else if isLoading}
    <p class="notice idle muted" aria-busy="true">Loading…</p>
  {:else if unknown.length === 0 && !fleet.value?.missing_shards.length}
    <p class="notice ok"><strong>Nothing needs attention.</strong></p>
  {/if}
  {#each unknown as [name, source] (name)}
    <p class="notice warn">Cannot read the status of {name}: {source.error?.message}</p>
  {/each}

  {#if fleet.value}
    <PartialDataWarning shards={fleet.value.missing_shards} />
    {#if total(fleet.value.devices) > 0}
      <DeviceStats counts={fleet.value.devices} missing={fleet.value.missing_shards} />
    {:else if fleet.value.missing_shards.length === 0}
      <Card>
        <Empty title="No devices yet">
          <p>
            {#if session.may('devices', 'write')}<a href="/devices?add=1">Add your first device</a>.{/if} To explore a simulated
            fleet, run
            <code>umbel dev --demo</code>.
          </p>
        </Empty>
      </Card>
    {/if}
  {/if}

  <div class="grid">
    {#if fleet.value && fleet.value.sites.length + fleet.value.regions.length > 0}
      {const { sites, site_count, regions } = $derived(fleet.value)}
      <div class="stack">
        {#if sites.length > 0}
          <Card flush title="Sites">
            {#snippet actions()}<a href="/sites">All {count(site_count)}</a>{/snippet}
            <LocationTable
              heading="Worst first"
              missing={fleet.value.missing_shards}
              places={sites.slice(0, PLACES_SHOWN)}
              href={link.site}
            />
          </Card>
        {/if}
        {#if regions.length > 0}
          <Card flush title="Regions">
            {#snippet actions()}<a href="/sites?by=region">All {count(regions.length)}</a>{/snippet}
            <LocationTable
              heading="Worst first"
              missing={fleet.value.missing_shards}
              places={regions.slice(0, PLACES_SHOWN)}
              href={(name) => link.devices(term('region', name))}
            />
          </Card>
        {/if}
      </div>
    {/if}

    <div class="stack">
      {#if fleet.value?.missing_shards.length === 0 && total(fleet.value.devices) > 0}<OfflineTrend
          offline={fleet.value.devices.offline}
        />{/if}
      {#if fleet.value?.reasons.length}
        <Card flush title="Reasons for down devices"><DownReasons reasons={fleet.value.reasons.slice(0, 4)} /></Card>
      {/if}
      {#if session.may('cluster')}
        <Card flush title="Cluster">
          {#snippet actions()}
            {#if cluster.value}<a href="/cluster">
                {cluster.value.shards_served} of {cluster.value.shards} shards available
              </a>{/if}
          {/snippet}
          {#if cluster.value}
            <table class="table">
              <thead>
                <tr><th>Node</th><th>State</th><th class="num">Connections</th><th class="num">Shards</th></tr>
              </thead>
              <tbody>
                {#each cluster.value.items.slice(0, PLACES_SHOWN) as node (node.id)}
                  <tr>
                    <th scope="row">Node {node.id}</th>
                    <td><Status tone={NODE_TONES[node.state]} label={node.state} /></td>
                    <td class="num">{nodeCount(node, 'connections')}</td>
                    <td class="num">{nodeCount(node, 'owned')}</td>
                  </tr>
                {/each}
              </tbody>
            </table>
          {/if}
        </Card>
      {/if}
      {#if rollouts.value}
        <Card flush title="Rollouts">
          {#snippet actions()}<a href="/rollouts">All</a>{/snippet}
          <Loaded of={rollouts}>
            {#if rollouts.value.items.length > 0}
              <RolloutTable brief rollouts={rollouts.value.items.slice(0, 5)} />
            {:else}
              <p class="muted">No rollouts in progress.</p>
            {/if}
          </Loaded>
        </Card>
      {/if}
    </div>
  </div>
</Page>

<style>
  ul {
    padding: 0;
    list-style: none;
  }
</style>
