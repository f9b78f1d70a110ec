import { expect, test } from 'vitest';
import { csvLine } from '$lib/download';
import { exportHeader, exportTags } from './columns';

test('an export is unambiguous for an import', () => {
  expect(['site', 'address'].map(exportHeader)).toEqual(['site', 'status.address']);
  expect(exportTags({ a: '1', b: '2' })).toBe('a=1 b=2');
  for (const text of ['Cost Center', 'CN=door,O=Acme']) {
    expect(JSON.parse(exportTags({ [text]: text }))).toEqual({ [text]: text });
  }
  expect(csvLine(["'=1"])).toBe("''=1\r\n");
});
