<!-- @component Camera events, newest first. The open event is stored in the URL. -->
<script lang="ts">
  import { raw, request } from '$lib/api';
  import { clock } from '$lib/clock.svelte';
  import { load } from '$lib/load.svelte';
  import Filter from '$lib/parts/Filter.svelte';
  import Pager from '$lib/parts/Pager.svelte';
  import { router } from '$lib/router.svelte';
  import { Card, Empty, Icon, Loaded, Time } from '$lib/ui';
  import { KINDS, kindText, mediaUrl, nextCursor, type Activity, type Camera } from './camera';
  import Playback from './Playback.svelte';

  const TILES = 24;

  /** The start of the selected day plus `later` days, in the console's time zone. */
  function midnight(later: number): string | undefined {
    const [year = NaN, month = NaN, day = NaN] = router.param('day').split('-').map(Number);
    const at = clock.utc ? Date.UTC(year, month - 1, day + later) : new Date(year, month - 1, day + later).getTime();
    return Number.isNaN(at) ? undefined : new Date(at).toISOString();
  }

  const cameras = load((signal) => request<Camera[]>('GET', '/api/cameras', { signal }));
  const wall = load(
    async (signal) => {
      const query = {
        camera_id: router.param('camera'),
        activity_type: router.param('type'),
        from: midnight(0),
        to: midnight(1),
        cursor: router.param('cursor'),
        limit: TILES,
      };
      const answer = await raw('GET', '/api/events', { query, signal });
      return { items: (await answer.json()) as Activity[], next: nextCursor(answer) };
    },
    { every: 3 },
  );
  const choices = $derived.by(() => {
    const chosen = router.param('camera');
    const named = (cameras.value ?? []).toSorted((one, other) => one.name.localeCompare(other.name));
    return {
      '': 'All cameras',
      ...(chosen && { [chosen]: chosen }),
      ...Object.fromEntries(named.map(({ id, name }) => [id, name])),
    };
  });
  const isNarrowed = $derived(['camera', 'type', 'day'].some((name) => router.param(name)));
  const open = ({ event_id, camera_id }: Activity) => router.set({ event: event_id, of: camera_id }, { push: true });
</script>

<div class="row">
  <Filter name="camera" label="Camera" options={choices} />
  <Filter name="type" label="Type" options={{ '': 'All types', ...KINDS }} />
  <input
    type="date"
    aria-label="Day"
    value={router.param('day')}
    onchange={(event) => router.set({ day: event.currentTarget.value, cursor: null })}
  />
</div>

<Loaded of={wall}>
  {#snippet children({ items, next })}
    {#if items.length > 0}
      <ul aria-label="Events">
        {#each items as activity (`${activity.camera_id}/${activity.event_id}`)}
          <li>
            <button type="button" onclick={() => open(activity)}>
              <span class="picture">
                {#if activity.thumbnail_url}
                  <img src={mediaUrl(activity, activity.thumbnail_url)} alt="" loading="lazy" />
                {:else}
                  <span class="muted">No picture</span>
                {/if}
                {#if activity.recording_url}
                  <span class="length"><Icon name="play" />{activity.duration_str ?? 'Recording'}</span>
                {/if}
              </span>
              <span class="caption">
                <strong class="truncate"><bdi>{activity.camera_name}</bdi></strong>
                <span class={['chip', { info: activity.activity_type === 'MOTION_SMART' }]}>{kindText(activity)}</span>
                <span class="muted"><Time at={activity.start_time} absolute /></span>
              </span>
            </button>
          </li>
        {/each}
      </ul>
    {:else if isNarrowed}
      <Card><Empty title="No matching events" /></Card>
    {:else}
      <Card>
        <Empty title="No camera events yet">An event appears here when an armed camera detects motion or sound.</Empty>
      </Card>
    {/if}
    <Pager {next} />
  {/snippet}
</Loaded>

{#if router.param('event')}
  <Playback
    event={router.param('event')}
    camera={router.param('of')}
    onclose={() => router.set({ event: null, of: null })}
  />
{/if}

<style>
  ul {
    display: grid;
    grid-template-columns: repeat(auto-fill, minmax(min(100%, 230px), 1fr));
    gap: 14px;
    padding: 0;
    list-style: none;
  }

  button {
    display: block;
    width: 100%;
    padding: 0;
    overflow: hidden;
    border: 1px solid var(--border);
    border-radius: 8px;
    background: var(--surface);
    text-align: left;
    cursor: pointer;
  }

  button:hover {
    border-color: var(--border-strong);
  }

  .picture {
    position: relative;
    display: grid;
    place-items: center;
    aspect-ratio: 16 / 9;
    background: var(--raised);
  }

  img {
    position: absolute;
    width: 100%;
    height: 100%;
    object-fit: cover;
  }

  .length {
    position: absolute;
    right: 6px;
    bottom: 6px;
    display: flex;
    align-items: center;
    gap: 3px;
    padding: 1px 7px 1px 4px;
    border-radius: 4px;
    background: var(--surface);
    font-size: 0.75rem;
  }

  .caption {
    display: grid;
    grid-template-columns: minmax(0, 1fr) auto;
    gap: 2px 8px;
    padding: 8px 10px;
  }

  .caption > :last-child {
    grid-column: 1 / -1;
  }
</style>
