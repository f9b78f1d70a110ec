import { readFileSync, readdirSync } from 'node:fs';
import { expect, test } from 'vitest';
import { impactOf } from '../impact';
import { selectResource } from './documents';
import { fieldsOf, hintOf, initialSpec, inline, onlyOfType, widgetOf, withoutFiller, type Schema } from './schema';
import { infer } from './values';
import { parseYaml, toYaml } from './yaml';

const SCHEMA: Schema = {
  required: ['type'],
  properties: {
    token: { type: 'string', 'x-types': ['chat'], 'x-secret': true },
    type: { type: 'string', 'x-values': ['hook', 'chat'] },
    url: { type: 'string', 'x-types': ['hook'], description: 'For `hook`: the endpoint. For `chat`: the server.' },
  },
};

test('a form has the fields of its type, and unknown fields that have a value', () => {
  const fields = fieldsOf(SCHEMA, { ...initialSpec(SCHEMA), added_later: 1 });
  expect(fields.map(({ label }) => label)).toEqual(['Type', 'URL', 'Added later']);
  expect(hintOf(fields[1]?.schema ?? {}, 'chat')).toBe('The server.');
});

test('changing the type removes a stored secret and keeps unknown fields', () => {
  const stored = { type: 'chat', token: 'set', added_later: 1 };
  expect(onlyOfType(SCHEMA, { ...stored, type: 'hook' }, stored)).toEqual({
    type: 'hook',
    token: null,
    added_later: 1,
  });
});

test('schema recursion is bounded, and a mismatched value gets the key/value editor', () => {
  const node = { $ref: '#/components/schemas/Node' };
  const schema = inline(node, { Node: { type: ['object', 'null'], properties: { next: node } } });
  expect([widgetOf(schema, undefined), widgetOf(schema, 'text')]).toEqual(['object', 'free']);
});

test('text that looks like a version or an ID stays text', () => {
  const texts = ['2.10', '0012', '12e3', '+15550100', '0x1F', 'no'];
  expect([...texts, '30', '-2.5', 'true'].map(infer)).toEqual([...texts, 30, -2.5, true]);
  expect(parseYaml(toYaml({ texts }))).toEqual([{ texts }]);
  expect(parseYaml('2.10: [0012, no, 2027-01-31]')).toEqual([{ '2.10': ['0012', 'no', '2027-01-31'] }]);
});

test.each(['2.10', '+15550100', '0x1F', '12e3', '.inf', '&a [*a]', '!!binary aGk=', '{c: 1, c: 2}'])(
  'YAML rejects %s and names its line',
  (value) => {
    expect(() => parseYaml(`a: 1\nb: ${value}`)).toThrow(/^Line 2: /);
  },
);

test('a file yields the resource of the form, and lists the others', () => {
  const file = parseYaml(
    'items:\n- {kind: type, name: a, spec: &s {description: x}}\n- {kind: site, name: b, spec: {<<: *s}}',
  );
  expect(selectResource(file, 'site', '')).toEqual({ name: 'b', spec: { description: 'x' }, ignored: ['type a'] });
  expect(() => selectResource(file, 'sink', '')).toThrow('type a, site b');
  expect(() => selectResource(parseYaml('spec:\naddress: x'), 'site', '')).toThrow('Unknown field "address"');
});

test('every resource example of the manual can be read', () => {
  const docs = new URL('../../../../../docs/', import.meta.url);
  const pages = readdirSync(docs).filter((name) => name.endsWith('.md'));
  const blocks = pages.flatMap((name) => [
    ...readFileSync(new URL(name, docs), 'utf8').matchAll(/^```yaml\n(.*?)^```/gms),
  ]);
  const examples = blocks.flatMap(([, text = '']) =>
    [...text.matchAll(/^kind: ([a-z-]+)/gm)].map(([, kind = '']) => ({ text, kind })),
  );
  expect(examples.length).toBeGreaterThan(20);
  for (const { text, kind } of examples) expect(selectResource(parseYaml(text), kind, '').name, text).toBeTruthy();
});

test('a configuration affects devices when its active version or its target query changes', () => {
  const before = { type: 'meter', versions: { 'v1.0': {} } };
  const versions = { 'v1.0': {}, 'v1.1': {} };
  const query = (change: object) => impactOf('configurations', 'meters', before, { ...before, ...change })?.query;
  expect(query({ description: 'text' })).toBeUndefined();
  expect(query({ versions, active: 'v1.0' })).toBeUndefined();
  expect(query({ versions })).toBe('type:meter');
  expect(query({ type: 'pump' })).toBe('(type:meter) OR (type:pump)');
});

test('a form reads the default from x-default', () => {
  const { properties } = inline({ properties: { paused: { type: 'boolean', 'x-default': false } } }, {});
  expect(properties?.paused?.default).toBe(false);
});

test('a document gets the key/value editor, unless it is a string', () => {
  const widgets = [undefined, {}, 'name'].map((value) => widgetOf({ 'x-format': 'map' }, value));
  expect(widgets).toEqual(['map', 'map', 'free']);
});

test.each([
  ['Metric', 'The metric name.', ''],
  ['Description', 'A free-text description.', ''],
  ['Type', '`hook` or `chat`.', ''],
  ['Password', 'The password. Stored encrypted and shown as `set`.', 'Stored encrypted.'],
  ['Size', 'The size in bytes.', 'The size in bytes.'],
])('the hint of %s keeps only what its label and choices do not show', (label, hint, shown) => {
  expect(withoutFiller(hint, { label, schema: { enum: ['hook', 'chat'] } })).toBe(shown);
});
