/** Reads and changes the fields that the JSON Schemas of a device type declare. */
import type { Spec } from '../catalog';
import { typeOf } from '../forms/values';
import { isObject } from '../json';
import { asObject, inlined, type JsonObject } from './json-schema';

export const SOURCES = { telemetry: 'Telemetry', desired: 'Can be set', reported: 'Reported only' };
export type Source = keyof typeof SOURCES;
/** The schema of the telemetry, and those of the classic shadow. */
export type TypeSchemas = Partial<Record<Source, JsonObject>>;

export const KINDS = { number: 'Number', integer: 'Integer', boolean: 'Boolean', text: 'Text', other: 'Other' };
export type Kind = keyof typeof KINDS;

export interface DeclaredField {
  source: Source;
  path: string[];
  /** The schema of the field, with its reference resolved. */
  rules: JsonObject;
}

const CLASSIC = '$classic';
/** Beyond these limits, an object is one field. References can repeat exponentially. */
const DEPTH_MAX = 8;
const FIELDS_MAX = 500;
const SCALAR_TYPES: unknown[] = ['boolean', 'string', 'number', 'integer', 'null'];

function withoutEmpty(object: JsonObject): JsonObject | undefined {
  const entries = Object.entries(object).filter(([, value]) => value !== undefined);
  return entries.length > 0 ? Object.fromEntries(entries) : undefined;
}

/** Separates the schemas from the rest of a type's spec. */
export function splitSpec({ telemetry, ...spec }: Spec): { schemas: TypeSchemas; rest: Spec } {
  const shadows = asObject(spec.shadows);
  const { desired, reported, ...contract } = asObject(shadows[CLASSIC]);
  const schemas = Object.entries({ telemetry, desired, reported }).filter(([, schema]) => isObject(schema));
  const rest = { ...spec, shadows: withoutEmpty({ ...shadows, [CLASSIC]: withoutEmpty(contract) }) };
  return { schemas: Object.fromEntries(schemas), rest: withoutEmpty(rest) ?? {} };
}

/** Omits what is not set, because a cluster rejects new fields of a spec until its upgrade is final. */
export function joinSpec(rest: Spec, { telemetry, desired, reported }: TypeSchemas): Spec {
  const shadows = asObject(rest.shadows);
  const contract = withoutEmpty({ ...asObject(shadows[CLASSIC]), ...withoutEmpty({ desired, reported }) });
  return withoutEmpty({ ...rest, telemetry, shadows: withoutEmpty({ ...shadows, [CLASSIC]: contract }) }) ?? {};
}

/** Lists the fields, with nested objects flattened. */
export function declaredFields(schemas: TypeSchemas): DeclaredField[] {
  const fields: DeclaredField[] = [];

  function collect(source: Source, group: JsonObject, parent: string[], ancestors: unknown[]): void {
    for (const [name, schema] of Object.entries(asObject(group.properties))) {
      const path = [...parent, name];
      const rules = inlined(schemas[source], schema);
      const hasFields = Object.keys(asObject(rules.properties)).length > 0 && !ancestors.includes(rules.properties);
      const isGroup = hasFields && path.length < DEPTH_MAX && fields.length < FIELDS_MAX;
      if (isGroup) collect(source, rules, path, [...ancestors, rules.properties]);
      else fields.push({ source, path, rules });
    }
  }

  for (const source of Object.keys(SOURCES) as Source[]) {
    const root = inlined(schemas[source], schemas[source]);
    collect(source, root, [], [root.properties]);
  }
  return fields;
}

/** Whether a schema can declare fields in a way that `declaredFields` does not list. */
export function hasUnlistedFields(schemas: TypeSchemas): boolean {
  const keywords = ['allOf', 'anyOf', 'oneOf', 'if', 'patternProperties'];
  return Object.values(schemas).some((schema) => keywords.some((keyword) => keyword in inlined(schema, schema)));
}

export function kindOfValue(value: unknown): Kind {
  const type = typeOf(value);
  return type === 'number' || type === 'boolean' || type === 'text' ? type : 'other';
}

function typesOf(rules: JsonObject): unknown[] {
  if (rules.type !== undefined) return [rules.type].flat();
  const values = 'const' in rules ? [rules.const] : choicesOf(rules);
  if (values.length > 0) return values.map((value) => (value === null ? 'null' : typeof value));
  const branches = rules.anyOf ?? rules.oneOf;
  return Array.isArray(branches) ? branches.map(asObject).flatMap(typesOf) : [undefined];
}

/** As on the node, a union of strings with other scalars is a text. */
function isText(rules: JsonObject): boolean {
  const types = typesOf(rules);
  return types.includes('string') && types.every((type) => SCALAR_TYPES.includes(type));
}

export function kindOfRules(rules: JsonObject): Kind {
  if (isText(rules)) return 'text';
  const declared = [rules.type ?? []].flat().filter((type) => type !== 'null');
  const kinds = new Set<unknown>(declared.length > 0 ? declared : choicesOf(rules).map(kindOfValue));
  const [only] = kinds.size === 1 ? kinds : [];
  return typeof only === 'string' && Object.hasOwn(KINDS, only) ? (only as Kind) : 'other';
}

export function choicesOf(rules: JsonObject): unknown[] {
  return Array.isArray(rules.enum) ? rules.enum.filter((choice) => choice !== null) : [];
}

/** Sets the rules of one field, or removes the field if `rules` is undefined. Keeps all other keywords. */
export function withField(
  schemas: TypeSchemas,
  { source, path }: Omit<DeclaredField, 'rules'>,
  rules: JsonObject | undefined,
): TypeSchemas {
  function change(schema: unknown, [name = '', ...below]: string[]): JsonObject | undefined {
    // Inlining copies a shared definition, so that the change reaches no other field.
    const group = isObject(schema) ? inlined(schemas[source], schema) : { type: 'object' };
    const properties = new Map(Object.entries(asObject(group.properties)));
    const changed = below.length > 0 ? change(properties.get(name), below) : rules;
    if (changed) properties.set(name, changed);
    else properties.delete(name);

    const required = [group.required ?? []].flat().filter((other) => changed ?? other !== name);
    const result = withoutEmpty({
      ...group,
      properties: withoutEmpty(Object.fromEntries(properties)),
      required: required.length > 0 ? required : undefined,
    });
    // A nested object goes with its last field. The root stays while it has other rules.
    const isRoot = below.length === path.length - 1;
    const hasOtherRules = Object.keys(result ?? {}).some((keyword) => keyword !== 'type');
    return properties.size > 0 || (isRoot && hasOtherRules) ? result : undefined;
  }

  return withoutEmpty({ ...schemas, [source]: change(schemas[source], path) }) ?? {};
}
