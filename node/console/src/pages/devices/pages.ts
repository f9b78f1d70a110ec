/**
 * A list of devices as the pages that it came in, each of which can be read again by itself: so a refresh costs what is on
 * the screen, however far somebody scrolled.
 */

export interface Answer<T> {
  items: T[];
  next?: string | null;
}

export interface Chunk<T> {
  /** What asks for it. */
  cursor: string | undefined;
  items: T[];
  /** The last id that is its own; absent if it reaches to the end of the list. */
  until: string | undefined;
}

/** What is known before anything was read. */
export function unread<T>(): Chunk<T>[] {
  return [{ cursor: undefined, items: [], until: undefined }];
}

/** The chunks after the one at `index` was read. What does not fit into it any more gets a chunk of its own. */
export function merge<T extends { id: string }>(chunks: Chunk<T>[], index: number, answer: Answer<T>): Chunk<T>[] {
  const chunk = chunks[index];
  if (!chunk) return chunks;
  const { cursor, until } = chunk;
  const last = answer.items.at(-1)?.id;
  if (!answer.next || (until !== undefined && last !== undefined && last >= until)) {
    const items = answer.items.filter(({ id }) => until === undefined || id <= until);
    return chunks.with(index, { cursor, items, until });
  }
  // A page may be empty and have a next one.
  if (last === undefined) return chunks.with(index, { ...chunk, cursor: answer.next });
  const rest = { cursor: answer.next, items: chunk.items.filter(({ id }) => id > last), until };
  return chunks.toSpliced(index, 1, { cursor, items: answer.items, until: last }, rest);
}

/** The chunks that have rows from `first` to `last`, and empty ones between them. */
export function covering(chunks: Chunk<unknown>[], first: number, last: number): number[] {
  let start = 0;
  return chunks.flatMap(({ items }, index) => {
    const isSeen = start <= last && start + items.length >= first;
    start += items.length;
    return isSeen ? [index] : [];
  });
}
