<script lang="ts">
  import { api, ok } from '$lib/api';
  import { author, catalog } from '$lib/catalog';
  import { count } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import Stats from '$lib/parts/Stats.svelte';
  import ResourceDialog from '$lib/parts/ResourceDialog.svelte';
  import Pager from '$lib/parts/Pager.svelte';
  import { link, router } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Button, Card, Empty, Loaded, Page, Time } from '$lib/ui';
  import { activeVersion, targetQuery, versions, type ConfigurationSpec } from '$lib/versions';

  const EXAMPLE = `echo '{"kind": "configuration", "name": "sensors", "spec": {"type": "sensor", "versions": {"v1.0": {"interval": 30}}}}' | umbel ctl apply -f -`;

  const listing = load((signal) => catalog.page<ConfigurationSpec>('configurations', router.param('cursor'), signal), {
    on: ['catalog'],
  });
  const progress = load(
    async (signal) =>
      session.scope('cluster') === '*' ? ok(api.GET('/api/v1/cluster/configurations', { signal })) : undefined,
    { on: ['catalog'], every: 10 },
  );
  let isNew = $state(false);
</script>

<Page title="Configurations">
  {#snippet actions()}
    {#if session.may('configurations', 'write')}<Button icon="plus" onclick={() => (isNew = true)}>
        New configuration
      </Button>{/if}
  {/snippet}

  {#if progress.value && listing.value?.items.length}
    {const { following, waiting, misfits, left_alone } = $derived(progress.value)}
    <Stats
      stats={[
        { label: 'Up to date', value: count(following), tone: following > 0 ? 'ok' : 'idle' },
        { label: 'Pending', value: count(waiting), tone: waiting > 0 ? 'info' : 'idle' },
        {
          label: 'Cannot be configured',
          value: count(misfits + left_alone),
          tone: misfits + left_alone > 0 ? 'bad' : 'idle',
        },
      ]}
    />
  {/if}

  <Card flush>
    <Loaded of={listing}>
      {#snippet children({ items, next })}
        {#if items.length === 0}
          <Empty title="No configurations yet" command={EXAMPLE}>
            A configuration holds versioned settings for devices. Each device reports the version that it has applied.
          </Empty>
        {:else}
          <table class="table">
            <thead>
              <tr>
                <th>Name</th><th class="wide-only">Applies to</th><th>Active</th><th>Latest</th><th class="wide-only">
                  Changed
                </th>
              </tr>
            </thead>
            <tbody>
              {#each items as { name, spec, changed_at, changed_by } (name)}
                <tr>
                  <th scope="row"><a class="truncate" title={name} href={link.configuration(name)}>{name}</a></th>
                  <td class="wide-only">
                    <bdi class="truncate">{targetQuery(spec) === '*' ? 'all devices' : targetQuery(spec)}</bdi>
                  </td>
                  <td>{activeVersion(spec)}</td>
                  <td class={{ muted: versions(spec)[0] === activeVersion(spec) }}>{versions(spec)[0]}</td>
                  <td class="muted nowrap wide-only"><Time at={changed_at} /> by {author(changed_by)}</td>
                </tr>
              {/each}
            </tbody>
          </table>
          <Pager {next} />
        {/if}
      {/snippet}
    </Loaded>
  </Card>

  {#if progress.value?.stuck.length}
    <Card flush title="Devices that cannot be configured">
      <table class="table">
        <thead><tr><th>Device</th><th>Reason</th></tr></thead>
        <tbody>
          {#each progress.value.stuck as { id, reason } (id)}
            <tr><th scope="row"><a class="truncate" href={link.device(id)}>{id}</a></th><td>{reason}</td></tr>
          {/each}
        </tbody>
      </table>
    </Card>
  {/if}
</Page>

{#if isNew}<ResourceDialog kinds="configurations" onclose={() => (isNew = false)} />{/if}
