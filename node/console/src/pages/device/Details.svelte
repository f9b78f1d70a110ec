<script lang="ts">
  import type { Schemas } from '$lib/api';
  import { humanize } from '$lib/format';
  import { term } from '$lib/query';
  import { link } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Card, Time } from '$lib/ui';

  let { device }: { device: Schemas['Device'] } = $props();
  const place = $derived(
    [
      device.location?.zone,
      device.location?.floor != null && `floor ${String(device.location.floor)}`,
      device.location?.description,
    ].filter(Boolean),
  );
  const EVIDENCE: Record<string, string> = {
    none: 'no activity yet',
    connection: 'accepted connection',
    traffic: 'recent traffic',
    farewell: 'disconnect or offline message',
    silence: 'timeout',
    gateway_gone: 'loss of the gateway node',
    owner_restarted: 'restart of the shard owner',
    site: 'report from the edge site',
  };
  const gps = $derived(device.location?.gps);
  const others = $derived(Object.entries({ ...device.network, ...device.cv_model_versions, ...device.attributes }));
</script>

<Card title="Details">
  <dl class="facts">
    {#if device.type}<dt>Type</dt>
      <dd><a href={link.devices(term('type', device.type))}><bdi>{device.type}</bdi></a></dd>{/if}
    {#if device.site}<dt>Site</dt>
      <dd><a href={link.site(device.site)}><bdi>{device.site}</bdi></a></dd>{/if}
    {#if device.region}<dt>Region</dt>
      <dd><a href={link.devices(term('region', device.region))}><bdi>{device.region}</bdi></a></dd>{/if}
    {#if place.length > 0}<dt>Location</dt>
      <dd>
        {#each place as part, index (index)}{index > 0 ? ', ' : ''}<bdi>{part}</bdi>{/each}
      </dd>{/if}
    {#if gps}<dt>Position</dt>
      <dd><a href="/map?view={gps.lat},{gps.lng},15">{gps.lat}, {gps.lng}</a></dd>{/if}
    {#if device.groups.length > 0}
      <dt>Groups</dt>
      <dd class="row">
        {#each device.groups as group (group)}<a class="chip" href={link.resource('groups', group)}>
            {group}
          </a>{/each}
      </dd>
    {/if}
    {#if Object.keys(device.tags).length > 0}
      <dt>Tags</dt>
      <dd class="row">
        {#each Object.entries(device.tags) as [name, value] (name)}<span class="chip" title={value}>
            {name}: <bdi>{value}</bdi>
          </span>{/each}
      </dd>
    {/if}
    {#if device.capabilities?.length}<dt>Capabilities</dt>
      <dd><bdi>{device.capabilities.join(', ')}</bdi></dd>{/if}
    {#each others as [name, value] (name)}<dt><bdi>{name}</bdi></dt>
      <dd><bdi>{value}</bdi></dd>{/each}
    {#if device.session}
      <dt>Session</dt>
      <dd>
        MQTT {device.session.protocol} on listener {device.session.listener}, {device.session.clean
          ? 'clean'
          : 'persistent'}, keep-alive {device.session.keep_alive_seconds} s
        {#if session.may('clients')}<div>
            <a href="/broker/clients?client={encodeURIComponent(device.id)}">Subscriptions and queue</a>
          </div>{/if}
      </dd>
      {#if device.session.principal}<dt>Identity</dt>
        <dd><bdi>{device.session.principal}</bdi></dd>{/if}
    {/if}
    {#if device.evidence}<dt>State based on</dt>
      <dd>{EVIDENCE[device.evidence] ?? humanize(device.evidence)}</dd>{/if}
    {#if device.relay}<dt>Relayed by</dt>
      <dd>{device.relay}</dd>{/if}
    <dt>Created</dt>
    <dd><Time at={device.created_at} absolute /></dd>
  </dl>
</Card>
