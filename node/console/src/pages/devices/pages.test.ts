import { expect, test } from 'vitest';
import { chunksInRange, merge, replaceFrom, initialChunks, type Chunk } from './pages';

type Row = { id: string };

/** Reads a chunk from a fake API with a page size of three. */
function read(list: string, chunks: Chunk<Row>[], index: number): Chunk<Row>[] {
  const rest = list.split('').filter((id) => id > (chunks[index]?.cursor ?? ''));
  const items = rest.slice(0, 3).map((id) => ({ id }));
  return merge(chunks, index, { items, next: rest.length > 3 ? items.at(-1)?.id : undefined });
}

const shown = (chunks: Chunk<Row>[]) => chunks.map(({ items }) => items.map(({ id }) => id).join('')).join('|');

test('reloading a page neither duplicates nor drops rows of adjacent pages', () => {
  const chunks = [0, 1, 2].reduce((chunks, index) => read('bdfhjln', chunks, index), initialChunks<Row>());
  expect(shown(chunks)).toBe('bdf|hjl|n');
  expect(chunksInRange(chunks, 4, 5)).toEqual([1]);
  expect(shown(read('bdfjn', chunks, 1))).toBe('bdf|j|n');
  const grown = read('bdfghijkln', chunks, 1);
  expect(shown(grown)).toBe('bdf|ghi|jl|n');
  expect(shown(read('bdfghijkln', grown, 2))).toBe('bdf|ghi|jkl|n');
});

test('a row that moves between the pages of a sorted list appears once', () => {
  const page = (ids: string, next?: string) => ({ items: ids.split('').map((id) => ({ id })), next });
  const chunks = replaceFrom(replaceFrom(initialChunks<Row>(), 0, page('zab', 'second')), 1, page('yca'));
  expect(shown(chunks)).toBe('zb|yca');
  expect(chunks[1]?.cursor).toBe('second');
  expect(shown(replaceFrom(chunks, 0, page('zby', 'second')))).toBe('zby|');
});
