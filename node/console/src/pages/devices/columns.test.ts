import { expect, test } from 'vitest';
import { csvHeader, csvRow, exportColumns, selectColumns, type Device } from './columns';

const tags: Device['tags'] = { 'Cost Center': '42' };
const device = { id: 'a', state: 'online', site: "'=1", tags } as Device;
const columns = selectColumns(['state', 'site', 'tags']);
const exported = (lossless: boolean) => csvHeader(columns, lossless) + csvRow(device, columns, lossless);

test('the default export has the bytes of release 0.3', () => {
  expect(exported(false)).toBe("\uFEFFid,state,site,tags\r\na,online,'=1,Cost Center=42\r\n");
});

test('the export for an import is unambiguous', () => {
  expect(exported(true)).toBe(`\uFEFFid,status.state,site,tags\r\na,online,''=1,"{""Cost Center"":""42""}"\r\n`);
});

test('only the export for an import adds hidden columns', () => {
  const header = (lossless: boolean) => csvHeader(exportColumns(selectColumns(['state']), lossless), lossless);
  expect(header(true)).toBe('\uFEFFid,status.state,type,site,region,zone,groups,tags\r\n');
  expect(header(false)).toBe('\uFEFFid,state\r\n');
});
