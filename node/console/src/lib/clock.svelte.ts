import { timestamp } from './format';
import { Stored, isBoolean } from './stored.svelte';

/** A smaller difference is network latency, not clock skew. */
const SKEW_THRESHOLD_MS = 3000;

class Clock {
  /** The node's time in milliseconds, so that relative times are correct even if the browser's clock is wrong. */
  now = $state(Date.now());
  readonly #utc = new Stored('utc', false, isBoolean);
  #skew = 0;

  constructor() {
    setInterval(() => (this.now = Date.now() + this.#skew), 1000);
  }

  get utc(): boolean {
    return this.#utc.value;
  }

  toggle(): void {
    this.#utc.value = !this.#utc.value;
  }

  /** Adopts the node's time. */
  sync(at: string): void {
    const skew = Date.parse(at) - Date.now();
    this.#skew = Math.abs(skew) > SKEW_THRESHOLD_MS ? skew : 0;
  }

  format(at: string | number): string {
    return timestamp(at, this.utc);
  }
}

export const clock = new Clock();
