import { expect, test } from 'vitest';
import { joinSpec, splitSpec, type TypeSchemas } from './declared';
import { newFields } from './propose';
import { BLANK, errorsOf, readRows, writeRows, type Cells, type Row } from './rows';

/** In the form that pydantic generates. */
const GENERATED: TypeSchemas = {
  desired: {
    $defs: {
      Mode: { enum: ['heat', 'cool'], title: 'Mode', type: 'string' },
      Zone: { properties: { target: { type: 'number', maximum: 30 } }, required: ['target'], type: 'object' },
    },
    additionalProperties: false,
    properties: {
      mode: { $ref: '#/$defs/Mode' },
      limit: { anyOf: [{ type: 'integer', minimum: 1, multipleOf: 2 }, { type: 'null' }], title: 'Limit' },
      hall: { $ref: '#/$defs/Zone' },
      attic: { $ref: '#/$defs/Zone' },
    },
    required: ['mode'],
  },
};

function edited(schemas: TypeSchemas, name: string, cells: Partial<Cells>): TypeSchemas {
  const rows = readRows(schemas).map((row) => (row.name === name ? { ...row, ...cells } : row));
  return writeRows(schemas, rows);
}

test('new rows become the schemas of their sources', () => {
  const rows: Row[] = [
    { ...BLANK, name: 'air.co2', label: 'CO₂', unit: 'ppm' },
    { ...BLANK, name: 'fault', kind: 'text', choices: 'OK, 007,' },
    { ...BLANK, name: 'setpoint', source: 'desired', minimum: '5', maximum: '35' },
    BLANK,
  ];
  expect(joinSpec({}, writeRows({}, rows))).toEqual({
    telemetry: {
      type: 'object',
      properties: {
        air: { type: 'object', properties: { co2: { type: 'number', title: 'CO₂', unit: 'ppm' } } },
        fault: { type: 'string', enum: ['OK', '007'] },
      },
    },
    shadows: {
      $classic: { desired: { type: 'object', properties: { setpoint: { type: 'number', minimum: 5, maximum: 35 } } } },
    },
  });
});

test('a type without fields gets no new keys, and keeps its other rules', () => {
  const spec = { description: 'Pumps', shadows: { $classic: { validation: 'warn' }, other: { desired: {} } } };
  const { rest, schemas } = splitSpec(spec);
  expect(joinSpec(rest, writeRows(schemas, [BLANK]))).toStrictEqual(spec);
  expect(writeRows(writeRows({}, [{ ...BLANK, name: 'a.b' }]), [])).toStrictEqual({});
});

test('rows show references and optional values, and write nothing without an edit', () => {
  expect(readRows(GENERATED)).toMatchObject([
    { name: 'mode', label: '', kind: 'text', choices: 'heat, cool' },
    { name: 'limit', kind: 'integer', minimum: '1' },
    { name: 'hall.target', maximum: '30' },
    { name: 'attic.target', maximum: '30' },
  ]);
  expect(writeRows(GENERATED, readRows(GENERATED))).toBe(GENERATED);
});

test('an edit keeps the keywords that the table does not show', () => {
  expect(edited(GENERATED, 'limit', { maximum: '8' }).desired).toMatchObject({
    additionalProperties: false,
    required: ['mode'],
    properties: { limit: { type: 'integer', minimum: 1, maximum: 8, multipleOf: 2, title: 'Limit' } },
  });
});

test('an edit of a shared definition changes only its own field', () => {
  const rows = readRows(edited(GENERATED, 'hall.target', { maximum: '25' }));
  expect(rows.slice(2).map(({ maximum }) => maximum)).toEqual(['25', '30']);
});

test('a field that moves or changes its kind leaves no rule behind', () => {
  const moved = edited(GENERATED, 'mode', { source: 'telemetry' });
  expect(moved.desired).not.toHaveProperty('required');
  expect(readRows(moved)[0]).toMatchObject({ name: 'mode', source: 'telemetry', choices: 'heat, cool' });
  expect(readRows(edited(GENERATED, 'limit', { kind: 'boolean' }))[1]?.stored?.rules).toEqual({
    type: 'boolean',
    title: 'Limit',
  });
});

test('choices keep their commas, quotes and spaces', () => {
  const schemas = { telemetry: { properties: { text: { enum: ['a, b', ' c', '"', ''] } } } };
  const choices = `${readRows(schemas)[0]?.choices ?? ''}, new`;
  expect(readRows(edited(schemas, 'text', { choices }))[0]?.stored?.rules.enum).toEqual(['a, b', ' c', '"', '', 'new']);
});

test('a recursive schema has a finite table', () => {
  const node = { properties: { name: { type: 'string' }, next: { $ref: '#/$defs/node' } } };
  const rows = readRows({ desired: { $defs: { node }, $ref: '#/$defs/node' } });
  expect(rows.map(({ name, kind }) => `${name} ${kind}`)).toEqual(['name text', 'next other']);
});

test('conflicting names and invalid ranges are errors', () => {
  const air = { ...BLANK, name: 'air' };
  const nested = { ...BLANK, name: 'air.co2', minimum: '9', maximum: '1' };
  expect(Object.keys(errorsOf(nested, [air, nested]))).toEqual(['name', 'maximum']);
  expect(errorsOf({ ...air, source: 'desired' }, [air])).toEqual({});
  expect(errorsOf({ ...air, minimum: '1,5' }, []).minimum).toMatch(/Enter a number/);
});

test('a proposal has one row for a setpoint, and a row of telemetry for each state', () => {
  const seen: Cells[] = [
    { ...BLANK, name: 'flow' },
    { ...BLANK, name: 'setpoint' },
    { ...BLANK, name: 'setpoint', source: 'reported' },
    { ...BLANK, name: 'setpoint', source: 'desired' },
    { ...BLANK, name: 'mode', kind: 'text' },
    { ...BLANK, name: 'mode', kind: 'text', source: 'desired' },
  ];
  const proposed = newFields([{ ...BLANK, name: 'flow' }], seen);
  expect(proposed.map(({ source, name }) => `${source} ${name}`)).toEqual([
    'desired setpoint',
    'desired mode',
    'telemetry mode',
  ]);
});

test.each([
  { type: ['string', 'number'] },
  { enum: [0, 'E12'] },
  { oneOf: [{ const: 'OK' }, { type: 'integer' }] },
  { anyOf: [{ type: 'string', maxLength: 3 }, { type: 'string', format: 'date' }, { type: 'null' }] },
])('the union %j is a text, and a new label keeps its rules', (fault) => {
  const schemas = { telemetry: { properties: { fault } } };
  const rows = readRows(schemas).map((row) => ({ ...row, label: 'Fault' }));
  expect(rows).toMatchObject([{ kind: 'text' }]);
  expect(writeRows(schemas, rows)).toEqual({ telemetry: { properties: { fault: { ...fault, title: 'Fault' } } } });
});

test('a new choice of a text keeps the numbers among its choices', () => {
  const schemas = { telemetry: { properties: { fault: { enum: [0, 'E12'] } } } };
  const rows = readRows(schemas).map((row) => ({ ...row, choices: '0, E12, E13' }));
  expect(writeRows(schemas, rows).telemetry).toEqual({ properties: { fault: { enum: [0, 'E12', 'E13'] } } });
});
