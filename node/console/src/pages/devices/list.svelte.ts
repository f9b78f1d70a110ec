import { api, asError, ok } from '$lib/api';
import type { Device } from './columns';
import { chunksInRange, merge, replaceFrom, initialChunks } from './pages';

const PAGE_SIZE = 100;
/** Rows to prefetch below the viewport. */
const PREFETCH_ROWS = 250;
/** A sorted page costs the node more, and each refresh discards the prefetched rows. */
const SORTED_PREFETCH_ROWS = 40;

/** The parameters that choose and order devices. */
export interface Filter {
  q?: string;
  search?: string;
  sort?: string;
}

/** The devices of one query, loaded as the user scrolls. At most one request is in flight. */
export class DeviceList {
  error = $state.raw<Error>();
  /** Whether the first page has loaded. */
  isRead = $state(false);
  #chunks = $state.raw(initialChunks<Device>());
  readonly rows = $derived(this.#chunks.flatMap((chunk) => chunk.items));
  readonly filter: Filter;
  readonly #closed = new AbortController();
  #seen = { first: 0, last: 0 };
  #isAtEnd = false;
  #isBusy = false;
  #isDue = false;

  constructor(filter: Filter) {
    this.filter = filter;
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
        const visible = chunksInRange(this.#chunks, this.#seen.first, this.#seen.last);
        if (this.filter.sort) await this.#read(visible[0] ?? 0);
        // Iterate backwards, because a chunk can split in two.
        else for (const index of visible.reverse()) await this.#read(index);
      }
    } catch (thrown) {
      if (!this.#closed.signal.aborted) this.error = asError(thrown);
    } finally {
      this.#isBusy = false;
    }
  }

  #needsMore(): boolean {
    return (
      !this.#isAtEnd && this.rows.length < this.#seen.last + (this.filter.sort ? SORTED_PREFETCH_ROWS : PREFETCH_ROWS)
    );
  }

  async #read(index: number): Promise<void> {
    if (this.filter.sort) await this.#readSorted(index);
    else {
      const answer = await this.#fetch(this.#chunks[index]?.cursor);
      if (index === this.#chunks.length - 1) this.#isAtEnd = !answer.next;
      this.#chunks = merge(this.#chunks, index, answer);
    }
    [this.isRead, this.error] = [true, undefined];
  }

  /** Reads through the viewport before it shows anything, so that the list keeps its scroll position. */
  async #readSorted(from: number): Promise<void> {
    let chunks = this.#chunks;
    for (let index = from; ; index++) {
      const answer = await this.#fetch(chunks[index]?.cursor);
      chunks = replaceFrom(chunks, index, answer);
      if (answer.next && chunks.reduce((rows, { items }) => rows + items.length, 0) <= this.#seen.last) continue;
      [this.#chunks, this.#isAtEnd] = [chunks, !answer.next];
      return;
    }
  }

  #fetch(cursor: string | undefined) {
    const query = { ...this.filter, cursor, limit: PAGE_SIZE };
    return ok(api.GET('/api/v1/devices', { params: { query }, signal: this.#closed.signal }));
  }
}
