import { expect, test } from 'vitest';
import { groupRows } from './rows';

const DEFINED = [
  { name: 'Lamps', spec: {} },
  { name: 'empty', spec: {} },
  { name: 'doors', spec: { query: 'type:door' } },
];
const items = [
  { value: 'lamps', count: 3 },
  { value: 'floor-3', count: 2 },
  { value: 'doors', count: 1 },
];

test('each group is listed once, with or without a definition', () => {
  const rows = groupRows(DEFINED, { items, others: 0 });
  expect(rows.map(({ name }) => name)).toEqual(['doors', 'empty', 'floor-3', 'Lamps']);
  expect(rows.map(({ devices }) => devices)).toEqual([1, 0, 2, 3]);
});

test('a group that was not counted is not shown as empty', () => {
  for (const assigned of [undefined, { items, others: 5 }])
    expect(groupRows(DEFINED, assigned)[1]).toEqual({ name: 'empty', spec: {}, devices: undefined });
});
