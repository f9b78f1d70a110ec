import { expect, test } from 'vitest';
import { importFile } from './import';
import { readRows } from './rows';

const SCHEMA = { properties: { target: { type: 'number', unit: '°C' } }, additionalProperties: false };
const TEXT = JSON.stringify(SCHEMA, null, 2).replaceAll('\n', '\r\n');
const utf8 = (document: unknown) => Buffer.from(JSON.stringify(document));

test.each([
  ['UTF-8 with a BOM', Buffer.from(`\uFEFF${TEXT}`)],
  ['UTF-16LE', Buffer.from(`\uFEFF${TEXT}`, 'utf16le')],
  ['UTF-16BE', Buffer.from(`\uFEFF${TEXT}`, 'utf16le').swap16()],
  ['UTF-16LE without a BOM', Buffer.from(TEXT, 'utf16le')],
])('a schema in %s is imported unchanged', (_encoding, bytes) => {
  expect(importFile({}, bytes, 'desired').schemas).toEqual({ desired: SCHEMA });
});

test('an unusable file is rejected with its cause', () => {
  expect(() => importFile({}, Buffer.from(TEXT, 'latin1'), 'desired')).toThrow('neither UTF-8 nor UTF-16');
  expect(() => importFile({}, Buffer.from('target: 1'), 'desired')).toThrow('not valid JSON');
  expect(() => importFile({}, utf8({ target: 21 }), 'desired')).toThrow('declares no fields');
});

test('an import names the fields that it replaces', () => {
  const { notes } = importFile({ desired: { properties: { old: {} } } }, utf8(SCHEMA), 'desired');
  expect(notes).toEqual(['Imported 1 field.', 'The schema replaces: old.']);
});

test('a thing model becomes telemetry and settings, and the notes name what it omits', () => {
  const model = {
    '@context': ['https://www.w3.org/2022/wot/td/v1.1'],
    '@type': 'tm:ThingModel',
    links: [{ rel: 'tm:extends', href: 'https://example.com/base.tm.jsonld' }],
    properties: {
      flow: { '@type': 'om2:Temperature', type: 'number', unit: 'om2:degreeCelsius', readOnly: true, observable: true },
      return: { 'tm:ref': '#/properties/flow', title: 'Return' },
      target: { type: 'number', minimum: 5, maximum: '{{MAX}}' },
      remote: { 'tm:ref': 'https://example.com/other#/properties/a' },
    },
    actions: { boost: {} },
  };
  const { schemas, notes } = importFile({}, utf8(model), 'desired');
  expect(readRows(schemas)).toMatchObject([
    { name: 'flow', source: 'telemetry', unit: '°C' },
    { name: 'return', source: 'telemetry', unit: '°C', label: 'Return' },
    { name: 'target', source: 'desired', minimum: '5', maximum: '' },
    { name: 'remote', kind: 'other' },
  ]);
  expect(notes[1]).toBe(
    'Not imported: the placeholder in maximum of target, the reference of remote, 1 action, the linked model https://example.com/base.tm.jsonld.',
  );
});

test('a read-only property inside a writable object cannot be set', () => {
  const properties = {
    actual: { type: 'number', unit: 'om:degree_Celsius', readOnly: true },
    target: { type: 'number', unit: 'unit:DEG_C' },
    pump: { type: 'object', readOnly: true, properties: { speed: { type: 'integer' } } },
  };
  const model = {
    '@type': 'tm:ThingModel',
    properties: { zone: { type: 'object', properties, required: ['actual'] } },
  };
  const { schemas } = importFile({}, utf8(model), 'desired');
  expect(readRows(schemas)).toMatchObject([
    { name: 'zone.actual', source: 'telemetry', unit: '°C' },
    { name: 'zone.pump.speed', source: 'telemetry' },
    { name: 'zone.target', source: 'desired', unit: '°C' },
  ]);
  expect(JSON.stringify(schemas.desired)).not.toContain('actual');
});
