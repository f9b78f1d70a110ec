import { expect, test } from 'vitest';
import { mergePatch } from '$lib/merge-patch';
import { applyEdits, choiceLabel, shadowFields, violationAt, type FieldTexts } from './shadow-form';

const SCHEMA = {
  properties: {
    setpoint: { type: 'number', title: 'Setpoint', minimum: 0, default: 20 },
    label: { type: 'string' },
    level: { enum: [1, '1'] },
    fan: { properties: { 'on/off': { type: 'boolean' }, hours: { type: 'array' } } },
  },
};

const edit = (desired: object, edits: FieldTexts) => applyEdits(desired, shadowFields(SCHEMA, desired), edits);
const patch = (desired: object, edits: FieldTexts) => mergePatch(desired, edit(desired, edits).desired);

test('the form has nested and undeclared fields, and shows no default as a value', () => {
  expect(shadowFields(SCHEMA, { constructor: 'x' })).toMatchObject([
    { label: 'Setpoint', input: 'number', text: '', hint: 'Minimum: 0.' },
    { label: 'label', input: 'text' },
    { choices: ['1', '"1"'] },
    { pointer: '/fan/on~1off', choices: ['true', 'false'] },
    { label: 'fan / hours', input: 'json' },
    { label: 'constructor', text: '"x"' },
  ]);
});

test.each([
  [{ '/setpoint': '0' }, { setpoint: 0 }],
  [{ '/setpoint': '' }, { setpoint: null }],
  [{ '/label': ' 007' }, { label: ' 007' }],
  [{ '/level': '"1"' }, { level: '1' }],
  [{ '/fan/on~1off': 'false' }, { fan: { 'on/off': false } }],
  [{ '/extra': '{"b": 2}' }, { extra: { a: null } }],
  [{ '/setpoint': '21', '/fan/hours': ' ', '/hidden': '1' }, undefined],
])('the input %j writes only %j', (edits, expected) => {
  expect(patch({ setpoint: 21, level: 1, extra: { a: 1, b: 2 } }, edits)).toEqual(expected);
});

test.each([{ setpoint: '21' }, { label: '' }, { label: 'a\nb' }, { label: 7 }, { fan: 3 }])(
  '%j appears as JSON, and survives an edit of another field',
  (desired) => {
    const filled = shadowFields(SCHEMA, desired).filter(({ text }) => text);
    expect(filled).toMatchObject([{ input: 'json', text: JSON.stringify(Object.values(desired)[0]) }]);
    expect(patch(desired, { '/level': '1' })).toEqual({ level: 1 });
  },
);

test('invalid text is an error at its field', () => {
  const { desired, errors } = edit({ setpoint: 21 }, { '/setpoint': '21,5', '/fan/hours': '[1' });
  expect(Object.keys(errors)).toEqual(['/setpoint', '/fan/hours']);
  expect(desired).toEqual({ setpoint: 21 });
});

test('a violation belongs to the field that contains it', () => {
  const labels = (pointer: string) =>
    shadowFields(SCHEMA, {})
      .filter((field) => violationAt(field, { pointer, detail: 'wrong' }))
      .map(({ label }) => label);
  expect(labels('/label')).toEqual(['label']);
  expect(labels('/fan/hours/2')).toEqual(['fan / hours']);
  expect(labels('/labels')).toEqual([]);
});

test('references, optional values and combinations get plain inputs', () => {
  const schema = {
    $defs: { Fan: { properties: { speed: { type: 'number', description: 'In rpm', multipleOf: 5 } } } },
    allOf: [{ properties: { name: { type: 'string', pattern: '^a' } } }],
    properties: {
      fan: { anyOf: [{ $ref: '#/$defs/Fan' }, { type: 'null' }] },
      mode: { oneOf: [{ const: 'a' }, { enum: ['b'] }] },
      either: { anyOf: [{ type: 'string' }, { type: 'number' }] },
    },
    then: { properties: { extra: { const: 1 } } },
  };
  expect(shadowFields(schema, {})).toMatchObject([
    { input: 'text', hint: 'Pattern: ^a' },
    { pointer: '/fan/speed', input: 'number', hint: 'In rpm. Multiple of 5.' },
    { choices: ['"a"', '"b"'] },
    { input: 'json' },
    { pointer: '/extra', input: 'json' },
  ]);
});

test('a recursive schema ends in a JSON input', () => {
  expect(shadowFields({ properties: { next: { $ref: '#' } } }, {})).toMatchObject([
    { pointer: '/next/next', input: 'json' },
  ]);
});

test('a choice keeps its quotes only if it would be ambiguous', () => {
  expect(['"heat"', '"1"', '"true"', '1', ''].map(choiceLabel)).toEqual(['heat', '"1"', '"true"', '1', 'Not set']);
});
