<!-- @component Plays an HLS playlist. The browser decrypts: segments leave the node as the camera sent them. -->
<script lang="ts">
  import { asError } from '$lib/api';
  import { Problem } from '$lib/ui';

  let { playlist, poster }: { playlist: string; poster: string | undefined } = $props();
  let error = $state.raw<Error>();

  async function start(video: HTMLVideoElement, source: string): Promise<() => void> {
    const { default: Hls } = await import('hls.js/light');
    if (!Hls.isSupported()) {
      // Safari on older iPhones has no Media Source Extensions, and plays HLS by itself.
      video.src = source;
      return () => video.removeAttribute('src');
    }
    // A worker from a blob would need a hole in the content security policy.
    const hls = new Hls({ enableWorker: false });
    hls.on(Hls.Events.ERROR, (_, { fatal, response, details }) => {
      let cause: string = details;
      if (response?.code === 503) cause = 'the node that has it is away';
      if (details === Hls.ErrorDetails.FRAG_PARSING_ERROR || details === Hls.ErrorDetails.FRAG_DECRYPT_ERROR) {
        cause = 'it is damaged, or its key is wrong or missing';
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

  /* It would go on showing that it loads. */
  .failed {
    display: none;
  }
</style>
