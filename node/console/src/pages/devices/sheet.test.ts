import { expect, test } from 'vitest';
import { toRegistration } from '$lib/device/draft';
import { readSheet, savedValues } from './sheet';

const read = (...lines: string[]) => readSheet(lines.map((text, at) => ({ line: at + 1, fields: text.split(';') })));

test('columns are found below a title, in any order and spelling', () => {
  const { rows, notes } = read(
    'Devices',
    'Name;SITE;Device ID;Latitude;lon;tags.Owner;Groups',
    'Front door;north\u00a0hall;007;52,52;−13.4;Anna;doors, floor-1',
  );
  expect(rows.map(({ id, error }) => [id, error])).toEqual([['007', undefined]]);
  expect(rows.map(({ draft }) => toRegistration(draft))).toMatchObject([
    {
      site: 'north hall',
      groups: ['doors', 'floor-1'],
      tags: { Owner: 'Anna' },
      location: { gps: { lat: 52.52, lng: -13.4 } },
    },
  ]);
  expect(notes.join()).toMatch(/header in line 2.*Ignored columns: Name\./);
});

test('the preview shows the values that the import saves', () => {
  const { rows } = read('id;site;groups;lat;lng;tags.site;attributes.site', 'a;hq;Floor 1;1,250;0;b;c');
  expect(rows.flatMap(({ draft }) => savedValues(draft))).toEqual([
    'site: hq',
    'lat: 1.25',
    'lng: 0',
    'group: Floor',
    'group: 1',
    'tags.site: b',
    'attributes.site: c',
  ]);
});

test('a list of IDs needs no header', () => {
  expect(read('door-1', 'device').rows.map(({ id }) => id)).toEqual(['door-1', 'device']);
});

test.each([
  ['a', 'Line 2 has the same ID'],
  ['1.2E+11', 'An ID has'],
  [';1;2', 'An ID has'],
  ['count', 'reserved'],
  ['Total', 'summary row'],
  ['b;52', 'both latitude and longitude'],
  ['b;91;0', 'Latitude "91"'],
  ['b;52;5;13;4', 'more cells than the header'],
])('the row "%s" is invalid', (row, message) => {
  expect(read('id;lat;lng', 'a', row).rows[1]?.error).toContain(message);
});

test('an ambiguous, empty or oversized file is rejected', () => {
  expect(() => read('door-1;hq')).toThrow('no "id" column');
  expect(() => read('id;site;Site name', 'a;b;c')).toThrow('two columns for "site"');
  expect(() => read('id;site')).toThrow('no devices');
  expect(() => read(...Array<string>(10_001).fill('a'))).toThrow('more than 10,000');
});
