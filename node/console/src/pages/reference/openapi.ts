/** The parts of an OpenAPI 3.1 document that the reference shows. */

export interface Schema {
  $ref?: string;
  type?: string | string[];
  description?: string;
  enum?: unknown[];
  default?: unknown;
  'x-default'?: unknown;
  example?: unknown;
  properties?: Record<string, Schema>;
  required?: string[];
  additionalProperties?: Schema | boolean;
  items?: Schema;
  allOf?: Schema[];
  oneOf?: Schema[];
}

export type Schemas = Record<string, Schema>;

export interface Body {
  description?: string;
  content?: Record<string, { schema?: Schema }>;
}

export interface Operation {
  summary?: string;
  description?: string;
  tags?: string[];
  parameters?: { name: string; in: string; description?: string; required?: boolean; schema?: Schema }[];
  requestBody?: Body;
  responses: Record<string, Body>;
}

export interface Document {
  info: { version: string; description?: string };
  tags: { name: string; description?: string }[];
  paths: Record<string, Record<string, Operation>>;
  components: { schemas: Schemas };
}

export interface Route extends Operation {
  method: string;
  path: string;
}

export interface Field {
  name: string;
  schema: Schema;
  isRequired: boolean;
}

/** Groups the operations by tag. Keeps those whose method, path or summary contain every word of `search`. */
export function sections(document: Document, search: string): { tag: string; description?: string; routes: Route[] }[] {
  const words = search.toLowerCase().split(/\s+/);
  const routes = Object.entries(document.paths)
    .flatMap(([path, item]) =>
      Object.entries(item).map(([method, one]) => ({ ...one, path, method: method.toUpperCase() })),
    )
    .filter(({ method, path, summary = '' }) =>
      words.every((word) => `${method} ${path} ${summary}`.toLowerCase().includes(word)),
    );
  const tagOf = (route: Route) => route.tags?.[0] ?? 'other';
  return [...new Set([...document.tags.map(({ name }) => name), ...routes.map(tagOf)])]
    .map((tag) => ({
      tag,
      description: document.tags.find(({ name }) => name === tag)?.description,
      routes: routes.filter((route) => tagOf(route) === tag),
    }))
    .filter(({ routes }) => routes.length > 0);
}

const nameOf = (reference: string) => reference.slice(reference.lastIndexOf('/') + 1);
const variantsOf = (schema: Schema) => (schema.oneOf ?? []).filter(({ type }) => type !== 'null');
const valuesOf = ({ additionalProperties: values }: Schema) => (typeof values === 'object' ? values : undefined);

/** Follows references and unwraps nullable schemas. The outer description takes precedence. */
export function resolve(schema: Schema, schemas: Schemas): Schema {
  const { $ref, oneOf, ...own } = schema;
  const [only, ...others] = variantsOf({ oneOf });
  const inner = $ref ? schemas[nameOf($ref)] : others.length === 0 ? only : undefined;
  return inner ? { ...resolve(inner, schemas), ...own } : schema;
}

export function typeName(schema: Schema, schemas: Schemas): string {
  if (schema.$ref) {
    const target = resolve(schema, schemas);
    return (target.properties ?? target.allOf ?? target.oneOf) ? nameOf(schema.$ref) : typeName(target, schemas);
  }
  if (schema.enum) return schema.enum.map((value) => JSON.stringify(value)).join(' or ');
  if (schema.oneOf) return [...new Set(schema.oneOf.map((one) => typeName(one, schemas)))].join(' or ');
  const values = valuesOf(schema);
  const name = (type: string) => {
    if (type === 'array') return `list of ${typeName(schema.items ?? {}, schemas)}`;
    return type === 'object' && values ? `map of ${typeName(values, schemas)}` : type;
  };
  return [schema.type ?? (schema.allOf ? 'object' : 'any')].flat().map(name).join(' or ');
}

/** The fields of an object, or of the items of a list or map. Each variant of a union appears as one field. */
export function fields(given: Schema, schemas: Schemas): Field[] {
  const schema = resolve(given, schemas);
  const parts = [...(schema.allOf ?? []), schema.items, valuesOf(schema)];
  return [
    ...parts.flatMap((part) => (part ? fields(part, schemas) : [])),
    ...variantsOf(schema).map((one, at) => ({ name: `variant ${at + 1}`, schema: one, isRequired: false })),
    ...Object.entries(schema.properties ?? {}).map(([name, one]) => ({
      name,
      schema: one,
      isRequired: schema.required?.includes(name) ?? false,
    })),
  ];
}
