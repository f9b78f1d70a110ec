<script lang="ts">
  import { api, ok } from '$lib/api';
  import { count, plural } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import Filter from '$lib/parts/Filter.svelte';
  import Pager from '$lib/parts/Pager.svelte';
  import { router } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Card, Empty, Loaded, Presence, Time } from '$lib/ui';
  import { formatMac } from './controller';

  const controllers = load(
    (signal) => {
      const begins = router
        .param('mac')
        .toLowerCase()
        .replace(/^f2-(?=.{12})|[^0-9a-f]/g, '');
      const q = `(type:f2 OR attributes.profile:f2)${begins ? ` AND id:${begins}*` : ''}`;
      const query = { q, cursor: router.param('cursor') || undefined, limit: 50 };
      return ok(api.GET('/api/v1/devices', { params: { query }, signal }));
    },
    { on: ['presence'], every: 15 },
  );
  const frames = load(
    async (signal) => {
      if (session.scope('streams') !== '*') return undefined;
      const { items } = await ok(api.GET('/api/v1/stream-status', { signal }));
      return items.find(({ name }) => name === 'f2-sensors');
    },
    { every: 5 },
  );
</script>

{#if frames.value?.last_failure}
  {const { failures, dropped, messages, last_failure: last } = $derived(frames.value)}
  <p class="notice warn">
    {count(failures + dropped)} of {plural(messages, 'frame')} could not be fully decoded. Last failure
    <Time at={last?.at} />: <bdi>{last?.reason}</bdi>
  </p>
{/if}
<Card flush title="F2 controllers">
  {#snippet actions()}<Filter name="mac" label="MAC address" />{/snippet}
  <Loaded of={controllers}>
    {#snippet children({ items, next })}
      {#if items.length > 0}
        <table class="table">
          <thead>
            <tr><th>MAC address</th><th>Name</th><th>State</th><th class="wide-only">Since</th></tr>
          </thead>
          <tbody>
            {#each items as device (device.id)}
              <tr>
                <td><a class="mono nowrap" href="/controllers/{device.id}">{formatMac(device.id)}</a></td>
                <td>
                  {#if device.attributes.deviceid}<bdi class="name">{device.attributes.devicename ?? '–'}</bdi>
                  {:else}<span class="muted">Not in the metadata</span>{/if}
                </td>
                <td><Presence state={device.state} /></td>
                <td class="wide-only muted"><Time at={device.since} /></td>
              </tr>
            {/each}
          </tbody>
        </table>
      {:else if router.param('mac')}
        <Empty title="No MAC address has this prefix" />
      {:else}
        <Empty title="No controllers yet" command="umbel ctl profile apply f2">
          A controller appears here after it connects, or after you import its metadata. Controllers need this profile:
        </Empty>
      {/if}
      <Pager {next} />
    {/snippet}
  </Loaded>
</Card>

<style>
  .name {
    overflow-wrap: anywhere;
  }
</style>
