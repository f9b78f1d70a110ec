<script lang="ts">
  import { catalog } from '$lib/catalog';
  import { loadFleet, type PlaceCounts } from '$lib/fleet';
  import { count } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import PartialDataWarning from '$lib/parts/PartialDataWarning.svelte';
  import ResourceDialog from '$lib/parts/ResourceDialog.svelte';
  import LocationTable from '$lib/parts/LocationTable.svelte';
  import { term } from '$lib/query';
  import { link, router } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Button, Card, Empty, Loaded, Page, Problem, Tabs } from '$lib/ui';
  import Links from './Links.svelte';

  const SHOWN_MAX = 300;
  const ZERO_COUNTS = { online: 0, stale: 0, offline: 0, never: 0, maintenance: 0 };

  const fleet = loadFleet();
  const defined = load(async (signal) => (session.may('sites') ? catalog.all('sites', signal) : []), {
    on: ['catalog'],
    pace: 10,
  });
  const isIncomplete = $derived(Boolean(fleet.value?.missing_shards.length));
  const isRegions = $derived(router.param('by') === 'region');
  const isCut = $derived(!isRegions && fleet.value !== undefined && fleet.value.site_count > fleet.value.sites.length);

  const places = $derived.by((): PlaceCounts[] => {
    if (!fleet.value) return [];
    if (isRegions) return fleet.value.regions;
    // Sites that are defined but have no counted devices come last.
    const empty = defined.value?.filter((site) => isIncomplete || site.device_count === 0) ?? [];
    const named = new Set(fleet.value.sites.map((site) => site.name));
    return [
      ...fleet.value.sites,
      ...empty.filter(({ name }) => !named.has(name)).map(({ name }) => ({ name, devices: ZERO_COUNTS })),
    ];
  });
  const sought = $derived(router.param('name'));
  const found = $derived(places.filter(({ name }) => name.toLowerCase().includes(sought.trim().toLowerCase())));
  let isNew = $state(false);
</script>

<Page title="Sites">
  {#snippet actions()}
    <input
      aria-label="Filter by name"
      placeholder="Filter by name"
      bind:value={() => sought, (name) => router.set({ name })}
    />
    {#if session.scope('sites', 'write') === '*'}<Button icon="plus" onclick={() => (isNew = true)}>
        New site
      </Button>{/if}
  {/snippet}
  <Tabs
    tabs={[
      { label: 'Sites', href: '/sites', current: !isRegions },
      { label: 'Regions', href: '/sites?by=region', current: isRegions },
    ]}
  />
  <PartialDataWarning shards={fleet.value?.missing_shards} />
  {#if !isRegions && session.may('sites')}<Links />{/if}
  <Card flush>
    <Loaded of={fleet}>
      {#if isIncomplete && found.length === 0}
        <Empty title="{isRegions ? 'Regions' : 'Sites'} are unavailable">
          Some shards did not respond. Check the cluster.
        </Empty>
      {:else if places.length === 0 && !isRegions && !defined.value}
        <Problem error={defined.error} retry={defined.reload} />
      {:else if places.length === 0}
        <Empty
          title="No {isRegions ? 'regions' : 'sites'} yet"
          command={`umbel ctl edit -q 'id:door-7' '{"site": "hq", "region": "europe"}'`}
        >
          Set the site and region in each device's record.
        </Empty>
      {:else if found.length === 0}
        <Empty title="No matching names">
          <a href={link.devices(term(isRegions ? 'region' : 'site', sought))}>Search for devices with this value</a>
        </Empty>
      {:else}
        <LocationTable
          heading="Worst first"
          missing={fleet.value?.missing_shards}
          places={found.slice(0, SHOWN_MAX)}
          href={isRegions ? (name) => link.devices(term('region', name)) : link.site}
        />
        {#if found.length > SHOWN_MAX || isCut}
          <p class="muted">
            Showing the least healthy of {count(isCut ? (fleet.value?.site_count ?? 0) : found.length)}. Filter by name
            to find others.
          </p>
        {/if}
      {/if}
    </Loaded>
  </Card>
</Page>

{#if isNew}<ResourceDialog kinds="sites" onclose={() => (isNew = false)} />{/if}
