<script lang="ts">
  import { untrack } from 'svelte';
  import { api, ok, request } from '$lib/api';
  import { count, plural } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import { allOf, parseSyntaxError } from '$lib/query';
  import { link, router } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Button, Card, Empty, Page, Problem, QueryBar, Time } from '$lib/ui';
  import Canvas from './Canvas.svelte';
  import { isSingleLocation, markers as markersOf, mergeClusters, type Cluster, type DeviceMap } from './clusters';
  import Counts from './Counts.svelte';
  import { fetchMap } from './fetch';
  import * as geometry from './geometry';
  import Slider from './Slider.svelte';

  const LISTED_MAX = 50;
  const ZERO_COUNTS = { never: 0, online: 0, stale: 0, offline: 0, maintenance: 0 };
  const EARTH = { south: -50, west: -150, north: 65, east: 160 };
  const EXAMPLE = `curl -X PUT localhost:8080/api/v1/devices/lamp --json '{"location": {"gps": {"lat": 52.5, "lng": 13.4}}}'`;

  const q = $derived(router.param('q'));
  const at = $derived(Number.isNaN(Date.parse(router.param('at'))) ? '' : router.param('at'));
  const view = $derived(router.param('view'));
  const area = $derived(geometry.readPolygon(router.param('area')));
  const selection = $derived(area.length > 0 ? allOf(q, `polygon:${geometry.writePolygon(area)}`) : '');

  let size = $state.raw({ width: 0, height: 0 });
  let camera = $state.raw<geometry.Camera>({ x: 0.5, y: 0.4, zoom: 1.5 });
  let isLasso = $state(false);
  let pointed = $state.raw<Cluster>();
  let last = $state.raw<DeviceMap & { q: string; at: string }>();

  // The URL sets the camera. The camera updates the URL after it stops moving.
  $effect(() => {
    const wanted = geometry.readCamera(view);
    if (wanted && view !== untrack(() => geometry.writeCamera(camera))) camera = wanted;
  });
  $effect(() => {
    const moved = geometry.writeCamera(camera);
    if (!untrack(() => last)) return;
    const timer = setTimeout(() => router.set({ view: moved }), 150);
    return () => clearTimeout(timer);
  });

  const answer = load(
    async (signal) => {
      const seen = geometry.readCamera(view);
      if (size.width === 0 || size.height === 0) return undefined;
      const { west, south, east, north } = seen
        ? geometry.visibleBounds(seen, size)
        : { west: -180, south: -90, east: 180, north: 90 };
      // Grid cells of 8 to 16 pixels.
      const query = {
        q,
        at,
        view: [west, south, east, north].map((degrees) => degrees.toFixed(7)).join(),
        level: Math.ceil((seen?.zoom ?? 2) + 4),
      };
      return { ...(await fetchMap(query, signal)), isEarth: !seen, q: query.q, at: query.at };
    },
    { on: ['presence', 'catalog'], every: 10, while: () => !at },
  );
  // The last response stays visible while the next loads. It is dimmed if the query or the time has changed.
  const isOther = $derived(last !== undefined && (last.q !== q || last.at !== at));
  const map = $derived(isOther && answer.error ? undefined : last);
  $effect(() => {
    const found = answer.value;
    if (!found) return;
    last = found;
    if (!found.isEarth) return;
    const all = found.clusters.length > 0 ? found.clusters.reduce(mergeClusters) : undefined;
    // For a single location, zoom out far enough to show country outlines.
    camera = untrack(() => geometry.fitBounds(all?.bounds ?? EARTH, size, all && isSingleLocation(all) ? 6 : 14));
  });

  const sites = load(
    async (signal) => {
      if (!session.may('sites')) return [];
      const { items } = await request<{ items: { name: string; spec: { gps?: geometry.LatLng } }[] }>(
        'GET',
        '/api/v1/sites',
        { query: { limit: 1000 }, signal },
      );
      return items.flatMap(({ name, spec: { gps } }) => (gps ? [{ name, ...geometry.project(gps) }] : []));
    },
    { on: ['catalog'] },
  );
  const selected = load(
    async (signal) =>
      selection ? ok(api.GET('/api/v1/devices/count', { params: { query: { q: selection } }, signal })) : undefined,
    { on: ['presence'], every: 15 },
  );

  const pixels = $derived(256 * 2 ** (Math.floor(camera.zoom * 4) / 4));
  const markers = $derived(markersOf(map?.clusters ?? [], pixels));
  const whole = $derived(markers.length > 0 ? markers.reduce(mergeClusters) : undefined);
  const trouble = ({ counts }: Cluster) => counts.offline + counts.stale;
  const listed = $derived(
    markers
      .toSorted((one, other) => trouble(other) - trouble(one) || other.total - one.total || one.x - other.x)
      .slice(0, LISTED_MAX),
  );

  function name(marker: Cluster): string {
    if (marker.device) return marker.device;
    const near = (sites.value ?? []).filter((site) => Math.hypot(site.x - marker.x, site.y - marker.y) * pixels < 20);
    if (near[0]) return near.length > 1 ? `${near[0].name} and ${count(near.length - 1)} more` : near[0].name;
    const { lat, lng } = geometry.unproject(marker);
    const digits = camera.zoom > 8 ? 3 : 1;
    return `${Math.abs(lat).toFixed(digits)}° ${lat < 0 ? 'S' : 'N'}, ${Math.abs(lng).toFixed(digits)}° ${lng < 0 ? 'W' : 'E'}`;
  }

  function open(marker: Cluster) {
    pointed = undefined;
    const closer = geometry.fitBounds(marker.bounds, size);
    if (marker.device) router.go(link.device(marker.device));
    else if (isSingleLocation(marker) || closer.zoom <= camera.zoom + 0.1) {
      router.go(link.devices(allOf(q, `polygon:${geometry.writePolygon(geometry.cornersOf(marker.bounds))}`)));
    } else router.set({ view: geometry.writeCamera(closer) }, { push: true });
  }

  function select(corners: geometry.LatLng[]) {
    isLasso = false;
    router.set({ area: geometry.writePolygon(corners) }, { push: true });
  }
</script>

<Page title="Map">
  {#snippet meta()}{#if map && (whole || !map.missing)}<span class={{ other: isOther }}>
        <Counts counts={whole?.counts ?? ZERO_COUNTS} isLegend isPartial={Boolean(map.missing)} />
      </span>{/if}{/snippet}
  {#snippet actions()}
    <Button
      icon="edit"
      variant={isLasso ? 'primary' : 'plain'}
      aria-pressed={isLasso}
      title="Select an area by drawing around it. You can also hold Shift and drag."
      onclick={() => (isLasso = !isLasso)}
    >
      Lasso
    </Button>
    <Button onclick={() => select(geometry.cornersOf(geometry.visibleBounds(camera, size)))}>Select view</Button>
    <Button onclick={() => router.set({ view: null }, { push: true })}>Show all</Button>
  {/snippet}

  <QueryBar value={q} error={answer.error} onsubmit={(q) => router.set({ q, view: null }, { push: true })} />
  {#if answer.error && !parseSyntaxError(answer.error.message)}<Problem
      error={answer.error}
      retry={answer.reload}
    />{/if}
  {#if map?.missing}<p class="notice warn">
      Incomplete data: some shards or nodes did not respond, so their devices are not shown.
    </p>{/if}

  <div class={['sides', { other: isOther }]} aria-busy={isOther && !answer.error}>
    <div class="stack tight">
      <Canvas
        bind:camera
        bind:size
        bind:pointed
        {markers}
        sites={sites.value ?? []}
        {area}
        {isLasso}
        onopen={open}
        onarea={select}
      >
        {#snippet tip(marker)}<strong class="truncate">{name(marker)}</strong><Counts
            counts={marker.counts}
          />{/snippet}
      </Canvas>
      <Slider {q} {at} onchange={(at) => router.set({ at })} />
    </div>
    <div class="stack">
      {#if at}<p class="notice info">
          Device states at <Time {at} absolute />. Positions, maintenance flags and query matches are the current ones.
        </p>{/if}
      {#if selection}
        <Card title="Selection">
          {#snippet actions()}<Button small variant="quiet" onclick={() => router.set({ area: null })}>
              Clear
            </Button>{/snippet}
          <Problem error={selected.error} />
          {#if selected.value}
            <div class="row">
              <Button variant="primary" href={link.devices(selection)}>
                Open {selected.value.missing_shards?.length ? 'devices' : plural(selected.value.count, 'device')}
              </Button>
              <Button href="/telemetry?q={encodeURIComponent(selection)}">Charts</Button>
            </div>
          {/if}
        </Card>
      {/if}
      <Card title="In view" flush>
        {#if map && !map.missing && listed.length === 0}
          <Empty title="No devices in view" command={q ? undefined : EXAMPLE}>
            The map shows a device at its own GPS position, or else at the position of its site.
          </Empty>
        {/if}
        <ul class={{ short: selection || at }}>
          {#each listed as marker, index (index)}
            <li>
              <button
                onclick={() => open(marker)}
                onfocus={() => (pointed = marker)}
                onblur={() => (pointed = undefined)}
                onpointerenter={() => (pointed = marker)}
                onpointerleave={() => (pointed = undefined)}
              >
                <strong class="truncate">{name(marker)}</strong>
                <Counts counts={marker.counts} />
              </button>
            </li>
          {/each}
          {#if markers.length > LISTED_MAX}<li class="muted more">
              {count(markers.length - LISTED_MAX)} more locations
            </li>{/if}
        </ul>
      </Card>
      {#if map?.unplaced}
        <p class="muted">
          Not on the map: {plural(map.unplaced, 'device')} without a device or site position.
        </p>
      {/if}
    </div>
  </div>
</Page>

<style>
  .sides {
    display: grid;
    grid-template-columns: minmax(0, 1fr) 250px;
    align-items: start;
    gap: 14px;
  }

  span.other,
  .other :global(canvas),
  .other ul {
    opacity: 0.4;
    transition: opacity 0s 0.2s;
  }

  ul {
    max-height: max(300px, 100dvh - 290px);
    padding: 0;
    overflow-y: auto;
    contain: inline-size;
    list-style: none;
  }

  ul.short {
    max-height: max(200px, 100dvh - 440px);
  }

  li {
    border-top: 1px solid var(--border);
  }

  button,
  .more {
    width: 100%;
    padding: 6px 14px;
  }

  button {
    border: 0;
    outline-offset: -2px;
    background: none;
    text-align: left;
    cursor: pointer;
  }

  button:hover {
    background: var(--raised);
  }

  strong {
    font-weight: 500;
  }

  @media (max-width: 900px) {
    .sides {
      grid-template-columns: minmax(0, 1fr);
    }
  }
</style>
