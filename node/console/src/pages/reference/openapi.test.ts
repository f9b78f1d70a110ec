import { expect, test } from 'vitest';
import { fields, resolve, sections, typeName, type Document, type Schemas } from './openapi';

const ref = (name: string) => ({ $ref: `#/components/schemas/${name}` });
const schemas: Schemas = {
  Time: { type: 'string', description: 'RFC 3339.' },
  Base: { type: 'object', properties: { id: { type: 'string' } }, required: ['id'] },
  Tree: { allOf: [ref('Base'), { properties: { children: { type: 'array', items: ref('Tree') } } }] },
};

test('the fields of a list of recursive objects include inherited ones', () => {
  const found = fields({ type: 'array', items: ref('Tree') }, schemas);
  expect(found.map(({ name, schema, isRequired }) => [name, typeName(schema, schemas), isRequired])).toEqual([
    ['id', 'string', true],
    ['children', 'list of Tree', false],
  ]);
});

test('a nullable reference keeps its own description', () => {
  const schema = { oneOf: [{ type: 'null' }, { ...ref('Time'), description: 'Last use.' }] };
  expect([typeName(schema, schemas), resolve(schema, schemas).description]).toEqual(['null or string', 'Last use.']);
});

test('a search keeps the operations that match every word, including those of an undeclared tag', () => {
  const operation = (tag: string) => ({ tags: [tag], responses: {} });
  const document: Document = {
    info: { version: '1' },
    tags: [{ name: 'devices' }, { name: 'unused' }],
    paths: {
      '/devices': { get: operation('devices'), put: operation('devices') },
      '/sites': { get: operation('new') },
    },
    components: { schemas },
  };
  const found = (search: string) => sections(document, search).map(({ tag, routes }) => [tag, routes.length]);
  expect(found('')).toEqual([
    ['devices', 2],
    ['new', 1],
  ]);
  expect(found(' get DEV')).toEqual([['devices', 1]]);
});
