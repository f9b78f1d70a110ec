<!-- @component One camera event: its recording or thumbnail, and its details. -->
<script lang="ts">
  import { request } from '$lib/api';
  import { percent } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import { link } from '$lib/router.svelte';
  import { Dialog, Loaded, Time } from '$lib/ui';
  import { kindText, mediaUrl, type Activity } from './camera';
  import Player from './Player.svelte';

  let { event, camera, onclose }: { event: string; camera: string; onclose: () => void } = $props();
  const found = load(
    (signal) => request<Activity[]>('GET', '/api/events', { query: { camera_id: camera, event_id: event }, signal }),
    { every: 3 },
  );
  const activity = $derived(found.value?.[0]);
  const address = (url: string | null | undefined) => (activity && url ? mediaUrl(activity, url) : undefined);
  // These are strings, so that a reload with the same URLs does not restart the player.
  const recording = $derived(address(activity?.recording_url));
  const picture = $derived(address(activity?.thumbnail_url));
</script>

<Dialog title={activity ? `${kindText(activity)} · ${activity.camera_name}` : 'Event'} wide {onclose}>
  <Loaded of={found}>
    {#if !activity}
      <p class="notice idle">Event not found. It may have been deleted.</p>
    {:else}
      {#if recording}
        <Player playlist={recording} poster={picture} />
      {:else}
        {#if picture}<img src={picture} alt="Thumbnail of the event" />{/if}
        <p class="notice idle">
          {activity.upload_status === 'completed'
            ? 'The recording is no longer stored.'
            : 'The camera has not uploaded a recording.'}
        </p>
      {/if}
      <dl class="facts">
        <dt>Camera</dt>
        <dd><a href={link.device(activity.camera_id)}><bdi>{activity.camera_name}</bdi></a></dd>
        <dt>Started</dt>
        <dd><Time at={activity.start_time} absolute /></dd>
        <dt>Duration</dt>
        <dd>{activity.duration_str ?? 'Not reported'}</dd>
        {#if activity.confidence != null}
          <dt>Confidence</dt>
          <dd>{percent(activity.confidence, 1)}</dd>
        {/if}
        <dt>Event ID</dt>
        <dd class="mono"><bdi>{activity.event_id}</bdi></dd>
      </dl>
    {/if}
  </Loaded>
</Dialog>

<style>
  img {
    width: 100%;
    border-radius: var(--radius);
  }
</style>
