<!-- @component Device events with their images, newest first. The cursor and the filters are stored in the URL. -->
<script lang="ts">
  import { request, type Schemas } from '../api';
  import { load } from '../load.svelte';
  import { link, router } from '../router.svelte';
  import { Button, Card, Empty, Loaded, Time } from '../ui';
  import EventDetails from './EventDetails.svelte';
  import Filter from './Filter.svelte';
  import Pager from './Pager.svelte';

  /** `device` limits the list to one device. */
  let { device }: { device?: string } = $props();
  const FILTERS = ['person', 'kind', 'device', 'from'];
  const TIMES = { '': 'Any time', '-1h': 'Last hour', '-24h': 'Last 24 hours', '-7d': 'Last 7 days' };
  const isFiltered = $derived(FILTERS.some((name) => router.param(name)));

  const page = load(
    (signal) => {
      const asked = Object.fromEntries([...FILTERS, 'cursor'].map((name) => [name, router.param(name)]));
      const query = { ...asked, ...(device && { device }), limit: 24 };
      return request<Schemas['DeviceEvents']>('GET', '/api/v1/device-events', { query, signal });
    },
    { on: ['event'], every: 5, while: () => !router.param('cursor') },
  );
  let opened = $state.raw<Schemas['DeviceEvent']>();
  /** URLs of images that failed to load, for example because their node is down. */
  let broken = $state.raw<string[]>([]);

  const picture = (event: Schemas['DeviceEvent']) =>
    event.attachments.find(({ content_type, url }) => content_type.startsWith('image/') && !broken.includes(url));
  /** The scalar fields of the event's data, in one line. */
  const summary = (event: Schemas['DeviceEvent']) =>
    Object.entries(event.data)
      .filter(([, value]) => typeof value !== 'object')
      .map(([name, value]) => `${name}: ${String(value)}`)
      .join(' · ');
</script>

<Card flush title={device ? 'Events' : 'Latest events'}>
  {#snippet actions()}
    <Filter name="person" label="Person ID" />
    <Filter name="kind" label="Kind" />
    {#if !device}<Filter name="device" label="Device" />{/if}
    <Filter name="from" label="Time" options={TIMES} />
  {/snippet}
  <Loaded of={page}>
    {#snippet children({ items, next })}
      {#if items.length > 0}
        <ul>
          {#each items as event (`${event.device}/${event.id}`)}
            {const shown = $derived(picture(event))}
            {const said = $derived(summary(event))}
            <li>
              {#if shown}
                <img src={shown.url} alt="" loading="lazy" onerror={() => (broken = [...broken, shown.url])} />
              {:else if event.attachments.length > 0}
                <span class="blank muted">no picture</span>
              {/if}
              <div class="grow">
                <strong class="truncate"><bdi>{event.kind ?? 'incomplete'}</bdi></strong>
                {#if said}<span class="truncate" title={said}><bdi>{said}</bdi></span>{/if}
                {#if event.person}
                  <a class="truncate" href={link.person(event.person)}><bdi>{event.person}</bdi></a>
                {/if}
                {#if !device}<a class="truncate" href="{link.device(event.device)}?tab=events">{event.device}</a>{/if}
                <span class="muted nowrap"><Time at={event.at} /></span>
              </div>
              <Button small variant="quiet" onclick={() => (opened = event)}>Details</Button>
            </li>
          {/each}
        </ul>
      {:else if next}
        <p class="muted">No events on this page. The next page may have some.</p>
      {:else if isFiltered}
        <Empty title="No matching events">IDs and kinds must match exactly, including case.</Empty>
      {:else}
        <Empty title="No events" command={device ? undefined : 'umbel-loadtest faces'}>
          Events from cameras and face-recognition devices appear here.
        </Empty>
      {/if}
      <Pager {next} />
    {/snippet}
  </Loaded>
</Card>

{#if opened}<EventDetails event={opened} onclose={() => (opened = undefined)} />{/if}

<style>
  ul {
    display: grid;
    grid-template-columns: repeat(auto-fill, minmax(min(310px, 100%), 1fr));
    gap: 10px;
    margin: 0;
    padding: 14px;
  }

  li {
    display: flex;
    align-items: start;
    gap: 10px;
    padding: 8px;
    border: 1px solid var(--border);
    border-radius: var(--radius);
  }

  img,
  .blank {
    flex: none;
    width: 96px;
    height: 96px;
    border-radius: var(--radius);
    background: var(--bg);
    object-fit: cover;
  }

  .blank {
    display: grid;
    place-items: center;
  }

  div {
    display: grid;
    min-width: 0;
    line-height: 24px;
  }

  strong {
    font-weight: 500;
  }
</style>
