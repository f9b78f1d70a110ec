/**
 * The one event stream of a page. It says once a second what kinds of things changed, and pages read those again: so a
 * viewer costs the same at ten events a second and at ten thousand. After a break everything is read again.
 */
import type { Schemas } from './api';
import { clock } from './clock.svelte';
import { session } from './session.svelte';

export type FleetEvent = Schemas['Event'];
export type Topic = FleetEvent['kind'] | 'catalog';

interface Digest {
  at: string;
  changed: Topic[];
  events: FleetEvent[];
}

/** The node speaks every five seconds at least. */
const SILENCE_MS = 12_000;
const BACKOFF_MS = [500, 1000, 2000, 5000];

/** Hears what changed; `undefined` if anything may have. */
type Listener = (changed: Topic[] | undefined) => void;

class Live {
  state = $state<'connecting' | 'live' | 'broken'>('connecting');
  /** When the node was last heard. */
  heardAt = $state(clock.now);
  #followed = $state.raw<{ device: string; hear?: (event: FleetEvent) => void }>();
  #listeners: Listener[] = [];
  #failures = 0;
  #hasMissed = false;

  /** Narrows the stream to one device for as long as the calling component lives. */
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

  /** Keeps the stream open for as long as the calling component lives, and its tab is seen. */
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
    // Browsers try again by themselves, but not after a refusal, and they do not notice a link that is silently gone.
    const broke = () => {
      source?.close();
      this.#hasMissed = true;
      if (this.#failures > 0) this.state = 'broken';
      void session.refresh();
      after(BACKOFF_MS[Math.min(this.#failures++, BACKOFF_MS.length - 1)] ?? 0, begin);
    };
    const begin = () => {
      source = new EventSource(`/api/v1/events/digest${device ? `?client=${encodeURIComponent(device)}` : ''}`);
      source.addEventListener('error', broke);
      source.addEventListener('digest', (frame: MessageEvent<string>) => {
        after(SILENCE_MS, silent);
        this.#hear(JSON.parse(frame.data) as Digest);
      });
      after(SILENCE_MS, silent);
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
    clock.agree(digest.at);
    this.state = 'live';
    this.heardAt = Date.parse(digest.at);
    this.#failures = 0;
    // Rights are in the catalog, too.
    if (digest.changed.includes('catalog')) void session.refresh();
    for (const event of digest.events) this.#followed?.hear?.(event);
    for (const listener of this.#listeners) listener(this.#hasMissed ? undefined : digest.changed);
    this.#hasMissed = false;
  }
}

export const live = new Live();
