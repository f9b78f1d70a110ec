import { expect, test } from 'vitest';
import { cellsOf, rebaseCells } from './controller';

test('an edit keeps the columns that another client has changed', () => {
  const columns = ['label', 'offset', 'append'];
  const base = cellsOf(columns, { label: 'Heat', offset: 3, append: ' °C' });
  const current = cellsOf(columns, { label: 'Heat', offset: 0, append: ' °C' });
  expect(rebaseCells(base, { ...base, append: '' }, current)).toEqual({ label: 'Heat', offset: '0', append: '' });
});
