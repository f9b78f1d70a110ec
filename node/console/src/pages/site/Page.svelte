<script lang="ts">
  import { api, ok, optional, type Schemas } from '$lib/api';
  import { catalog, isResourceName } from '$lib/catalog';
  import { clock } from '$lib/clock.svelte';
  import { DOWN_QUERY, countStates, downCount, expectedCount, health, outage, total } from '$lib/fleet';
  import { capitalize, count, plural, UNKNOWN } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import PartialDataWarning from '$lib/parts/PartialDataWarning.svelte';
  import ResourceDialog from '$lib/parts/ResourceDialog.svelte';
  import DownReasons from '$lib/parts/DownReasons.svelte';
  import DeviceStats from '$lib/parts/DeviceStats.svelte';
  import OfflineTrend from '$lib/parts/OfflineTrend.svelte';
  import { FAULT_DOMAINS, reasonText } from '$lib/presence';
  import { allOf, term } from '$lib/query';
  import { link } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Bar, Button, Card, Empty, Loaded, Page, Presence, Status, Time } from '$lib/ui';
  import Link from './Link.svelte';

  let { name }: { name: string } = $props();

  const SHOWN = 10;
  const here = $derived(term('site', name));
  const isName = $derived(isResourceName(name));

  const now = load(
    async (signal) => {
      const byReason = { by: 'reason', q: allOf(here, DOWN_QUERY) };
      const [states, reasons, gone, cause] = await Promise.all([
        countStates(here, signal),
        ok(api.GET('/api/v1/devices/counts', { params: { query: byReason }, signal })),
        ok(api.GET('/api/v1/devices', { params: { query: { q: allOf(here, DOWN_QUERY), limit: SHOWN } }, signal })),
        outage(here, signal),
      ]);
      const missing = [...new Set([...states.missing, ...(reasons.missing_shards ?? [])])];
      return { counts: states.counts, reasons: reasons.items, gone: gone.items, cause, missing };
    },
    { on: ['presence'], every: 15, pace: 5 },
  );
  const site = load(
    async (signal) => {
      if (!isName || !session.may('sites')) return null;
      const [resource, zones] = await Promise.all([
        optional(catalog.get<Schemas['SiteSpec']>('sites', name, signal)),
        optional(ok(api.GET('/api/v1/sites/{name}/zones', { params: { path: { name } }, signal }))),
      ]);
      const counted = zones?.items.map((one) => ({
        zone: one.name ?? '',
        devices: one.device_count,
        online: one.online,
      }));
      return { spec: resource?.spec, zones: counted ?? [] };
    },
    { on: ['catalog', 'presence'], every: 30, pace: 10 },
  );
  const spec = $derived(site.value?.spec);
  let isNew = $state(false);

  /** Formats the local time at the site. */
  function timeThere(timeZone: string): string {
    try {
      return new Date(clock.now).toLocaleString('en-GB', {
        timeZone,
        weekday: 'short',
        hour: '2-digit',
        minute: '2-digit',
      });
    } catch {
      return '';
    }
  }
</script>

<Page title={name} crumbs={[['Sites', '/sites']]}>
  {#snippet meta()}{#if now.value?.missing?.length}<Status tone="idle" label={UNKNOWN} />{:else if now.value}<Status
        {...health(now.value.counts)}
      />{/if}{/snippet}
  {#snippet actions()}
    <Button icon="device" href={link.devices(here)}>Devices</Button>
    <Button icon="map" href="/map?q={encodeURIComponent(here)}">Map</Button>
    <Button icon="chart" href="/telemetry?q={encodeURIComponent(here)}">Telemetry</Button>
  {/snippet}

  <Loaded of={now}>
    {#snippet children({ counts, reasons, gone, cause, missing })}
      <PartialDataWarning shards={missing} />
      {#if cause && health(counts).tone !== 'ok'}
        <p class="notice {health(counts).tone}">
          <strong>
            {count(downCount(counts))} of {plural(expectedCount(counts), 'device')} went down <Time at={cause.since} />: {reasonText(
              cause.reason,
            )}.
          </strong>
          {#if cause.faultDomain}{FAULT_DOMAINS[cause.faultDomain].short}. {FAULT_DOMAINS[cause.faultDomain]
              .advice}{/if}
          {#if cause.faultDomain === 'cluster' && session.may('cluster')}<a href="/cluster">Open the cluster</a>{/if}
        </p>
      {/if}
      {#if total(counts) > 0}
        <DeviceStats {counts} query={here} {missing} />
      {:else if !missing?.length}
        <Card>
          <Empty
            title="No devices at this site"
            command={`umbel ctl edit -q 'id:door-7' '{"site": "${isName ? name : 'hq'}"}'`}
          />
        </Card>
      {/if}

      {#if session.may('sites')}<Link {name} />{/if}

      <div class="grid">
        {#if gone.length > 0}
          <div class="stack">
            <Card flush title="Reasons for down devices"><DownReasons {reasons} query={here} /></Card>
            <Card flush title="Down devices">
              {#snippet actions()}<a href={link.devices(allOf(here, DOWN_QUERY))}>
                  All {count(downCount(counts))}
                </a>{/snippet}
              <table class="table">
                <thead><tr><th>Device</th><th>State</th><th>Since</th><th class="wide-only">Reason</th></tr></thead>
                <tbody>
                  {#each gone as device (device.id)}
                    <tr>
                      <th scope="row"><a class="truncate" href={link.device(device.id)}>{device.id}</a></th>
                      <td><Presence state={device.state} /></td>
                      <td class="muted"><Time at={device.since} /></td>
                      <td class="wide-only">{capitalize(reasonText(device.reason))}</td>
                    </tr>
                  {/each}
                </tbody>
              </table>
            </Card>
          </div>
        {/if}

        <div class="stack">
          {#if total(counts) > 0 && !missing.length}<OfflineTrend query={here} offline={counts.offline} />{/if}
          {#if site.value}
            <Card title="About">
              {#snippet actions()}
                {#if session.may('sites', 'write')}
                  {#if spec}<Button small icon="edit" href="{link.resource('sites', name)}?edit=1">Edit</Button>
                  {:else}<Button small icon="plus" onclick={() => (isNew = true)}>Add details</Button>{/if}
                {/if}
              {/snippet}
              {#if spec?.description || spec?.address || spec?.time_zone || spec?.broker}
                <dl class="facts">
                  {#if spec.description}<dt>Description</dt>
                    <dd><bdi>{spec.description}</bdi></dd>{/if}
                  {#if spec.address}<dt>Address</dt>
                    <dd><bdi>{spec.address}</bdi></dd>{/if}
                  {#if spec.time_zone}<dt>Local time</dt>
                    <dd>{timeThere(spec.time_zone)} <span class="muted">{spec.time_zone}</span></dd>{/if}
                  {#if spec.broker}<dt>Broker</dt>
                    <dd><code>{spec.broker}</code></dd>{/if}
                </dl>
              {:else}
                <p class="muted">This site has no description or address.</p>
              {/if}
            </Card>
            {#if site.value.zones.length > 0}
              <Card flush title="Zones">
                <table class="table">
                  <thead>
                    <tr><th>Zone</th><th><span class="sr-only">By state</span></th><th class="num">Online</th></tr>
                  </thead>
                  <tbody>
                    {#each site.value.zones as { zone, devices, online } (zone)}
                      <tr>
                        <th scope="row">
                          <a class="truncate" href={link.devices(allOf(here, term('zone', zone)))} dir="auto">
                            {zone}
                          </a>
                        </th>
                        <td>
                          {#if devices != null && online != null}<Bar
                              parts={[
                                { value: devices - online, tone: 'bad', label: 'not online' },
                                { value: online, tone: 'ok', label: 'online' },
                              ]}
                            />{/if}
                        </td>
                        <td class="num">
                          {devices != null && online != null ? `${count(online)} of ${count(devices)}` : UNKNOWN}
                        </td>
                      </tr>
                    {/each}
                  </tbody>
                </table>
              </Card>
            {/if}
          {/if}
        </div>
      </div>
    {/snippet}
  </Loaded>
</Page>

{#if isNew}<ResourceDialog kinds="sites" called={name} onclose={() => (isNew = false)} />{/if}
