<!-- @component The details of one event. -->
<script lang="ts">
  import type { Schemas } from '../api';
  import { bytes, percent, plural } from '../format';
  import { Dialog, Time } from '../ui';

  let { event, onclose }: { event: Schemas['DeviceEvent']; onclose: () => void } = $props();
  /** A recording has one file per segment. */
  const FILES_MAX = 6;
  const files = $derived(event.attachments.slice(0, FILES_MAX));
</script>

<Dialog wide title="{event.kind ?? 'Incomplete event'} at {event.device}" {onclose}>
  <div class="row">
    {#each files as { name, url, content_type } (name)}
      {#if content_type.startsWith('image/')}
        <img src={url} alt="Image: {name}" />
      {:else if content_type === 'video/mp4'}
        <video src={url} controls muted preload="metadata" aria-label="Recording: {name}"></video>
      {/if}
    {/each}
  </div>
  <dl class="facts">
    <dt>ID</dt>
    <dd><code><bdi>{event.id}</bdi></code></dd>
    <dt>Person</dt>
    <dd><bdi>{event.person ?? '–'}</bdi></dd>
    <dt>Confidence</dt>
    <dd>{typeof event.confidence === 'number' ? percent(event.confidence, 1) : '–'}</dd>
    <dt>Occurred</dt>
    <dd><Time absolute at={event.at} /></dd>
    {#if event.ended_at}
      <dt>Ended</dt>
      <dd><Time absolute at={event.ended_at} /></dd>
    {/if}
    <dt>Received</dt>
    <dd><Time absolute at={event.received_at} /></dd>
    {#each Object.entries(event.data) as [name, value] (name)}
      <dt><bdi>{name}</bdi></dt>
      <dd><code><bdi>{JSON.stringify(value)}</bdi></code></dd>
    {/each}
    {#if files.length > 0}
      <dt>Files</dt>
      <dd class="row">
        {#each files as { name, url, size } (name)}<a href={url} download>{name} ({bytes(size)})</a>{/each}
        {#if event.attachments.length > FILES_MAX}and {plural(event.attachments.length - FILES_MAX, 'other')}{/if}
      </dd>
    {/if}
  </dl>
</Dialog>

<style>
  img,
  video {
    min-width: 160px;
    max-width: 100%;
    max-height: 320px;
    border-radius: var(--radius);
  }

  dl {
    overflow-wrap: anywhere;
  }
</style>
