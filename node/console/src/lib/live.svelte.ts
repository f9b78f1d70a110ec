/**
 * The page's event stream. Once per second it reports which kinds of data changed, and pages reload those. The cost per
 * viewer is therefore independent of the event rate. After a reconnect, pages reload everything.
 */
import { ApiError, raw, type Schemas } from './api';
import { clock } from './clock.svelte';
import { session } from './session.svelte';

export type FleetEvent = Schemas['Event'];
export type Topic = FleetEvent['kind'] | 'catalog';

interface Digest {
  at: string;
  changed: Topic[];
  events: FleetEvent[];
}

/** The node sends a digest at least every five seconds. */
const IDLE_TIMEOUT_MS = 12_000;
const BACKOFF_MS = [500, 1000, 2000, 5000];

/** Receives the changed topics, or `undefined` if events may have been missed. */
type Listener = (changed: Topic[] | undefined) => void;

/** Requests the stream once more, because `EventSource` hides the error response. */
async function findRejection(): Promise<string | undefined> {
  try {
    const response = await raw('GET', '/api/v1/events/digest', { signal: AbortSignal.timeout(IDLE_TIMEOUT_MS) });
    await response.body?.cancel();
    return undefined;
  } catch (error) {
    // A request ID shows that the error is from the node, and not from a proxy in front of it.
    return error instanceof ApiError && error.instance ? error.message : undefined;
  }
}

class Live {
  state = $state<'connecting' | 'live' | 'broken'>('connecting');
  /** Time of the last digest. */
  lastDigestAt = $state(clock.now);
  /** The reason why a running node rejects the stream, such as a lost quorum. */
  rejection = $state<string>();
  #followed = $state.raw<{ device: string; hear?: (event: FleetEvent) => void }>();
  #listeners: Listener[] = [];
  #failures = 0;
  #hasMissed = false;

  /** Limits the stream to one device while the calling component is mounted. */
  follow(device: () => string, hear?: (event: FleetEvent) => void): void {
    $effect(() => {
      const followed = { device: device(), hear };
      this.#followed = followed;
      return () => {
        if (this.#followed === followed) this.#followed = undefined;
      };
    });
  }

  listen(listener: Listener): () => void {
    this.#listeners.push(listener);
    return () => (this.#listeners = this.#listeners.filter((other) => other !== listener));
  }

  /** Keeps the stream open while the calling component is mounted and its tab is visible. */
  open(isSeen: () => boolean): void {
    $effect(() => {
      if (isSeen() && session.may('devices')) return this.#connect(this.#followed?.device);
      this.#hasMissed = true;
    });
  }

  #connect(device: string | undefined): () => void {
    let source: EventSource | undefined;
    let timer: ReturnType<typeof setTimeout> | undefined;
    const after = (ms: number, then: () => void) => {
      clearTimeout(timer);
      timer = setTimeout(then, ms);
    };
    // `EventSource` does not reconnect after an error status, and does not detect a dead connection.
    const broke = () => {
      source?.close();
      this.#hasMissed = true;
      if (this.#failures > 0) this.state = 'broken';
      void findRejection().then((rejection) => (this.rejection = rejection));
      void session.refresh();
      after(BACKOFF_MS[Math.min(this.#failures++, BACKOFF_MS.length - 1)] ?? 0, begin);
    };
    const begin = () => {
      source = new EventSource(`/api/v1/events/digest${device ? `?client=${encodeURIComponent(device)}` : ''}`);
      source.addEventListener('error', broke);
      source.addEventListener('digest', (frame: MessageEvent<string>) => {
        after(IDLE_TIMEOUT_MS, silent);
        this.#hear(JSON.parse(frame.data) as Digest);
      });
      after(IDLE_TIMEOUT_MS, silent);
    };
    const silent = () => {
      this.state = 'broken';
      broke();
    };
    begin();
    return () => {
      clearTimeout(timer);
      source?.close();
    };
  }

  #hear(digest: Digest): void {
    clock.sync(digest.at);
    this.state = 'live';
    this.lastDigestAt = Date.parse(digest.at);
    this.rejection = undefined;
    this.#failures = 0;
    // A catalog change can change the user's permissions.
    if (digest.changed.includes('catalog')) void session.refresh();
    for (const event of digest.events) this.#followed?.hear?.(event);
    for (const listener of this.#listeners) listener(this.#hasMissed ? undefined : digest.changed);
    this.#hasMissed = false;
  }
}

export const live = new Live();
