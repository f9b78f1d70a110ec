<!--
@component
Plays an HLS playlist. The node serves segments as the camera sent them, and the browser decrypts them.
-->
<script lang="ts">
  import { asError } from '$lib/api';
  import { Problem } from '$lib/ui';

  let { playlist, poster }: { playlist: string; poster: string | undefined } = $props();
  let error = $state.raw<Error>();

  async function start(video: HTMLVideoElement, source: string): Promise<() => void> {
    const { default: Hls } = await import('hls.js/light');
    if (!Hls.isSupported()) {
      // Safari on older iPhones has no Media Source Extensions, but plays HLS natively.
      video.src = source;
      return () => video.removeAttribute('src');
    }
    // The content security policy does not allow workers from blobs.
    const hls = new Hls({ enableWorker: false });
    hls.on(Hls.Events.ERROR, (_, { fatal, response, details }) => {
      let cause: string = details;
      if (response?.code === 503) cause = 'the node that stores it is unavailable';
      if (details === Hls.ErrorDetails.FRAG_PARSING_ERROR || details === Hls.ErrorDetails.FRAG_DECRYPT_ERROR) {
        cause = 'it is corrupt, or its decryption key is wrong or missing';
      }
      if (fatal) error = new Error(`the recording cannot be played: ${cause}`);
    });
    hls.loadSource(source);
    hls.attachMedia(video);
    return () => hls.destroy();
  }

  function play(video: HTMLVideoElement) {
    error = undefined;
    const started = start(video, playlist).catch((thrown: unknown) => void (error = asError(thrown)));
    return () => void started.then((stop) => stop?.());
  }
</script>

<video {@attach play} {poster} class={{ failed: error }} aria-label="Recording" controls autoplay muted playsinline
></video>
<Problem {error} />

<style>
  video {
    width: 100%;
    aspect-ratio: 16 / 9;
    border-radius: var(--radius);
    background: black;
  }

  /* A failed video element would keep showing its spinner. */
  .failed {
    display: none;
  }
</style>
