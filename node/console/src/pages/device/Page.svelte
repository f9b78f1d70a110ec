<script lang="ts">
  import { api, ApiError, ok, optional } from '$lib/api';
  import { devicePermissions } from '$lib/device/permissions';
  import { live } from '$lib/live.svelte';
  import { load } from '$lib/load.svelte';
  import { link, router } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Card, Empty, Loaded, Page, Presence, Problem, Tabs } from '$lib/ui';
  import Trace from '../tools/Trace.svelte';
  import Actions from './Actions.svelte';
  import Certificates from './Certificates.svelte';
  import Commands from './Commands.svelte';
  import Customers from './Customers.svelte';
  import Details from './Details.svelte';
  import ErasureStatus from './ErasureStatus.svelte';
  import Readings from './Readings.svelte';
  import ConfigurationStatus from './ConfigurationStatus.svelte';
  import Summary from './Summary.svelte';
  import Timeline from './Timeline.svelte';

  let { id }: { id: string } = $props();
  live.follow(() => id);
  const device = load((signal) => ok(api.GET('/api/v1/devices/{id}', { params: { path: { id } }, signal })), {
    on: ['presence', 'attributes', 'shadow', 'deleted'],
    every: 10,
  });
  const customers = load(
    (signal) => optional(ok(api.GET('/api/v1/devices/{id}/customers', { params: { path: { id } }, signal }))),
    { on: ['attributes'], every: 30 },
  );
  const isUnknown = $derived(device.error instanceof ApiError && device.error.status === 404);
  const permissions = devicePermissions(() => [id]);
  const mayTrace = $derived(permissions.may('clients', 'write'));
  const parts = $derived(
    [
      { key: '', label: 'Overview', isOffered: true },
      { key: 'shadows', label: 'Shadows', isOffered: session.may('shadows') },
      { key: 'commands', label: 'Commands', isOffered: true },
      { key: 'events', label: 'Events', isOffered: session.may('events') },
      { key: 'trace', label: 'Trace', isOffered: mayTrace },
      { key: 'certificates', label: 'Certificates', isOffered: session.may('certificates') },
    ].filter((part) => part.isOffered),
  );
  const tab = $derived(parts.find((part) => part.key === router.param('tab'))?.key ?? '');

  function reload() {
    void device.reload();
    void customers.reload();
  }
</script>

<Page title={id} crumbs={[['Devices', '/devices']]}>
  {#snippet meta()}
    {#if device.value}
      <Presence state={device.value.state} />
      {#if device.value.flapping}<span class="chip warn">flapping</span>{/if}
      {#if device.value.blocked_until}
        {const until = $derived(device.value.blocked_until.slice(0, 10))}
        <!-- The API gives a permanent block the last date that it can store. -->
        <span class="chip bad">{until === '2106-02-07' ? 'blocked' : `blocked until ${until}`}</span>
      {/if}
      {#if device.value.maintenance}<span class="chip info">in maintenance</span>{/if}
    {/if}
    {#key id}<ErasureStatus {id} />{/key}
  {/snippet}
  {#snippet actions()}
    {#if device.value}<Actions device={device.value} customers={customers.value} {permissions} onchange={reload} />{/if}
  {/snippet}

  {#if isUnknown}
    <Card>
      <Empty title="Device not found">
        The device was deleted, has never been registered or connected, or your role has no permission to read it.
      </Empty>
    </Card>
    {#if mayTrace}{#key id}<Trace {id} />{/key}{/if}
  {:else}
    <Loaded of={device}>
      {#snippet children(known)}
        <Problem error={permissions.error} />
        <Summary device={known} />
        <Tabs
          tabs={parts.map(({ key, label }) => ({
            label,
            href: link.device(id) + (key && `?tab=${key}`),
            current: key === tab,
          }))}
        />
        {#key id}
          {#if tab === 'shadows'}
            {#await import('./Shadows.svelte') then { default: Shadows }}
              <Shadows
                {id}
                mayWrite={permissions.may('shadows', 'write')}
                mayDelete={permissions.may('shadows', 'delete')}
              />
            {/await}
          {:else if tab === 'commands'}
            <Commands {id} mayWrite={permissions.may('devices', 'write')} />
          {:else if tab === 'events'}
            {#await import('$lib/parts/EventList.svelte') then { default: EventList }}<EventList device={id} />{/await}
          {:else if tab === 'trace'}
            <Trace {id} />
          {:else if tab === 'certificates'}
            <Certificates {id} mayWrite={permissions.may('certificates', 'write')} onchange={device.reload} />
          {:else}
            <div class="grid">
              <div class="stack"><Readings {id} device={known} /><ConfigurationStatus {id} device={known} /></div>
              <div class="stack">
                <Problem error={customers.error} />{#if customers.value?.items.length}<Customers
                    {id}
                    customers={customers.value}
                    mayWrite={permissions.may('devices', 'write')}
                    onchange={reload}
                  />{/if}<Timeline {id} /><Details device={known} />
              </div>
            </div>
          {/if}
        {/key}
      {/snippet}
    </Loaded>
  {/if}
</Page>
