import { expect, test } from 'vitest';
import { fitColumns, selectColumns, type Device } from './columns';

test('only a table that is too wide narrows its empty columns', () => {
  const columns = selectColumns(['site', 'attributes.Address']);
  const devices = [{ attributes: { Address: 'Lindenstrasse 12, Berlin' } } as Partial<Device> as Device];
  const widths = (available: number) => fitColumns(columns, devices, available).map(([, { width }]) => width);
  expect(widths(280)).toEqual([140, 140]);
  expect(widths(250)).toEqual([68, 140]);
});
