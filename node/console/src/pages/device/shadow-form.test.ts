import { expect, test } from 'vitest';
import { mergePatch } from '$lib/merge-patch';
import { applyEdits, shadowFields, violationAt, type FieldTexts } from './shadow-form';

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
