import { api, asError, ok } from '$lib/api';
import type { Device } from './columns';
import { covering, merge, unread } from './pages';

const PAGE = 100;
/** Rows to prefetch below the viewport. */
const AHEAD = 250;

/** The devices of one query, loaded as the user scrolls. At most one request is in flight. */
export class DeviceList {
  error = $state.raw<Error>();
  /** Whether the first page has loaded. */
  isRead = $state(false);
  #chunks = $state.raw(unread<Device>());
  readonly rows = $derived(this.#chunks.flatMap((chunk) => chunk.items));
  readonly #query: string;
  readonly #closed = new AbortController();
  #seen = { first: 0, last: 0 };
  #isAtEnd = false;
  #isBusy = false;
  #isDue = false;

  constructor(query: string) {
    this.#query = query;
  }

  /** Sets the range of visible rows. */
  show(first: number, last: number): void {
    this.#seen = { first, last };
    if (!this.error) void this.#work();
  }

  /** Reloads the visible rows. */
  refresh(): void {
    this.#isDue = true;
    void this.#work();
  }

  close(): void {
    this.#closed.abort();
  }

  async #work(): Promise<void> {
    if (this.#isBusy) return;
    this.#isBusy = true;
    try {
      while (this.#isDue || this.#needsMore()) {
        if (this.#needsMore()) {
          await this.#read(this.#chunks.length - 1);
          continue;
        }
        this.#isDue = false;
        // Iterate backwards, because a chunk can split in two.
        for (const index of covering(this.#chunks, this.#seen.first, this.#seen.last).reverse())
          await this.#read(index);
      }
    } catch (thrown) {
      if (!this.#closed.signal.aborted) this.error = asError(thrown);
    } finally {
      this.#isBusy = false;
    }
  }

  #needsMore(): boolean {
    return !this.#isAtEnd && this.rows.length < this.#seen.last + AHEAD;
  }

  async #read(index: number): Promise<void> {
    const query = { q: this.#query || undefined, cursor: this.#chunks[index]?.cursor, limit: PAGE };
    const answer = await ok(api.GET('/api/v1/devices', { params: { query }, signal: this.#closed.signal }));
    if (index === this.#chunks.length - 1) this.#isAtEnd = !answer.next;
    this.#chunks = merge(this.#chunks, index, answer);
    [this.isRead, this.error] = [true, undefined];
  }
}
