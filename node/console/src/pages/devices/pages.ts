/**
 * A device list stored as chunks that can be reloaded separately. A refresh therefore costs only the visible chunks,
 * however far the user has scrolled.
 */

export interface PageResponse<T> {
  items: T[];
  next?: string | null;
}

export interface Chunk<T> {
  /** The cursor that fetches this chunk. */
  cursor: string | undefined;
  items: T[];
  /** The last ID in this chunk, or `undefined` if the chunk extends to the end of the list. */
  until: string | undefined;
}

/** The initial state. */
export function initialChunks<T>(): Chunk<T>[] {
  return [{ cursor: undefined, items: [], until: undefined }];
}

/** Replaces the chunk at `index` with a response. Items that no longer fit move to a new chunk. */
export function merge<T extends { id: string }>(
  chunks: Chunk<T>[],
  index: number,
  answer: PageResponse<T>,
): Chunk<T>[] {
  const chunk = chunks[index];
  if (!chunk) return chunks;
  const { cursor, until } = chunk;
  const last = answer.items.at(-1)?.id;
  if (!answer.next || (until !== undefined && last !== undefined && last >= until)) {
    const items = answer.items.filter(({ id }) => until === undefined || id <= until);
    return chunks.with(index, { cursor, items, until });
  }
  // An empty page can have a successor.
  if (last === undefined) return chunks.with(index, { ...chunk, cursor: answer.next });
  const rest = { cursor: answer.next, items: chunk.items.filter(({ id }) => id > last), until };
  return chunks.toSpliced(index, 1, { cursor, items: answer.items, until: last }, rest);
}

/**
 * Replaces the chunk at `index` and drops all later ones. This is for any order other than by ID: there, a row can move
 * between chunks, so their old boundaries mean nothing.
 */
export function replaceFrom<T extends { id: string }>(
  chunks: Chunk<T>[],
  index: number,
  answer: PageResponse<T>,
): Chunk<T>[] {
  const moved = new Set(answer.items.map(({ id }) => id));
  return [
    ...chunks.slice(0, index).map((chunk) => ({ ...chunk, items: chunk.items.filter(({ id }) => !moved.has(id)) })),
    { cursor: chunks[index]?.cursor, items: answer.items, until: undefined },
    ...(answer.next ? [{ cursor: answer.next, items: [], until: undefined }] : []),
  ];
}

/** Indexes of the chunks that hold the rows from `first` to `last`, including empty chunks between them. */
export function chunksInRange(chunks: Chunk<unknown>[], first: number, last: number): number[] {
  let start = 0;
  return chunks.flatMap(({ items }, index) => {
    const isSeen = start <= last && start + items.length >= first;
    start += items.length;
    return isSeen ? [index] : [];
  });
}
