import { timestamp } from './format';
import { Stored, isBoolean } from './stored.svelte';

/** Less is the way of a frame, not a wrong clock. */
const SKEW_NOTICED_MS = 3000;

class Clock {
  /** The node's time in milliseconds, so that "2 min ago" is true on a laptop whose clock is not. */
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

  /** The node says what time it is. */
  agree(at: string): void {
    const skew = Date.parse(at) - Date.now();
    this.#skew = Math.abs(skew) > SKEW_NOTICED_MS ? skew : 0;
  }

  format(at: string | number): string {
    return timestamp(at, this.utc);
  }
}

export const clock = new Clock();
