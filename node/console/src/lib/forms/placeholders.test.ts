import { expect, test } from 'vitest';

const sources = import.meta.glob<string>('../../**/*.svelte', { query: '?raw', import: 'default', eager: true });
/** A marked default or example, an instruction, or the name of the field. */
const ALLOWED = /^(Default: |Example: |(Filter|Find|Search|Query,) |(Name|Value|key|value|ID)$)/;

test('no placeholder looks like a value that its form would save', () => {
  const placeholders = Object.values(sources).flatMap((source) =>
    [...source.matchAll(/placeholder=(?:"([^"]*)"|\{'([^']*)')/g)].map((found) => found[1] ?? found[2] ?? ''),
  );
  expect(placeholders).toContain('Default: none');
  expect(placeholders.filter((text) => !ALLOWED.test(text))).toEqual([]);
});
