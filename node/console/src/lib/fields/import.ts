/** Imports a JSON Schema or a W3C thing model into the schemas of a type. It fetches no reference. */
import { plural } from '../format';
import { isObject, parseVerbatim } from '../json';
import { decodeText } from '../text';
import { declaredFields, withField, type Source, type TypeSchemas } from './declared';
import { asObject, type JsonObject } from './json-schema';

export interface Imported {
  schemas: TypeSchemas;
  /** What the import did, and what it left out. */
  notes: string[];
}

/** The terms of a thing's property that describe its protocol instead of its value. */
const AFFORDANCE_TERMS = ['forms', 'uriVariables', 'observable', 'titles', 'descriptions', 'writeOnly', 'readOnly'];
/**
 * Symbols for the most common terms of the unit ontologies OM and QUDT. Other units keep their name.
 * The keys omit separators, because OM 1 writes `degree_Celsius` and OM 2 `degreeCelsius`.
 */
const UNIT_SYMBOLS = new Map(
  Object.entries({
    degreecelsius: '°C',
    celsius: '°C',
    degc: '°C',
    degreefahrenheit: '°F',
    degf: '°F',
    kelvin: 'K',
    percent: '%',
    watt: 'W',
    kilowatt: 'kW',
    kilowatthour: 'kWh',
    volt: 'V',
    ampere: 'A',
    hertz: 'Hz',
    pascal: 'Pa',
    hectopascal: 'hPa',
    lux: 'lx',
    metre: 'm',
    second: 's',
    seconds: 's',
    secondtime: 's',
  }),
);

function parse(bytes: Uint8Array): JsonObject {
  const text = decodeText(bytes);
  if (text === undefined) throw new Error('The file is neither UTF-8 nor UTF-16. Save it as UTF-8.');

  let document: unknown;
  try {
    document = parseVerbatim(text);
  } catch (cause) {
    throw new Error(`The file is not valid JSON: ${cause instanceof Error ? cause.message : ''}`, { cause });
  }
  if (!isObject(document)) throw new Error('The file must contain a JSON object: a schema or a thing model.');
  return document;
}

/** Converts a data schema of a thing to JSON Schema. `omitted` receives what has no equivalent. */
function dataSchema(schema: JsonObject, name: string, omitted: string[]): JsonObject {
  const entries = Object.entries(schema).flatMap(([term, value]): [string, unknown][] => {
    if (AFFORDANCE_TERMS.includes(term) || term.startsWith('@')) return [];
    if (term === 'tm:ref' || (typeof value === 'string' && /^\{\{.*\}\}$/.test(value))) {
      omitted.push(`the ${term === 'tm:ref' ? 'reference' : `placeholder in ${term}`} of ${name}`);
      return [];
    }
    if (term === 'unit' && typeof value === 'string') {
      const unit = value.replace(/^https?:.*[/#]|^\w+:/, '');
      return [[term, UNIT_SYMBOLS.get(unit.toLowerCase().replace(/[_-]/g, '')) ?? unit]];
    }
    if (term === 'items' && isObject(value)) return [[term, dataSchema(value, name, omitted)]];
    if (term !== 'properties') return [[term, value]];

    const properties = Object.entries(asObject(value)).map(([inner, rules]) => [
      inner,
      dataSchema(asObject(rules), `${name}.${inner}`, omitted),
    ]);
    return [[term, Object.fromEntries(properties)]];
  });
  return Object.fromEntries(entries);
}

/** Resolves a `tm:ref` to another property of the same model. */
function withLocalReference(model: JsonObject, property: JsonObject): JsonObject {
  const { 'tm:ref': reference, ...own } = property;
  const name = typeof reference === 'string' ? /^#\/properties\/([^/]+)$/.exec(reference)?.[1] : undefined;
  const target = name === undefined ? undefined : asObject(model.properties)[name];
  return isObject(target) ? { ...target, ...own } : property;
}

/** Lists the outermost read-only properties inside an object. */
function readOnlyProperties(schema: JsonObject, parent: string[]): { path: string[]; schema: JsonObject }[] {
  return Object.entries(asObject(schema.properties)).flatMap(([name, given]) => {
    const path = [...parent, name];
    const property = asObject(given);
    return property.readOnly === true ? [{ path, schema: property }] : readOnlyProperties(property, path);
  });
}

function importThingModel(schemas: TypeSchemas, model: JsonObject): Imported {
  const omitted: string[] = [];
  const properties = Object.entries(asObject(model.properties));
  for (const [name, given] of properties) {
    const property = withLocalReference(model, asObject(given));
    const source = property.readOnly === true ? 'telemetry' : 'desired';
    schemas = withField(schemas, { source, path: [name] }, dataSchema(property, name, omitted));

    for (const { path, schema } of source === 'desired' ? readOnlyProperties(property, [name]) : []) {
      schemas = withField(schemas, { source: 'desired', path }, undefined);
      schemas = withField(schemas, { source: 'telemetry', path }, dataSchema(schema, name, []));
    }
  }

  for (const noun of ['action', 'event']) {
    const count = Object.keys(asObject(model[`${noun}s`])).length;
    if (count > 0) omitted.push(plural(count, noun));
  }
  for (const { rel, href } of [model.links ?? []].flat().map(asObject)) {
    if (rel === 'tm:extends' || rel === 'tm:submodel') omitted.push(`the linked model ${String(href)}`);
  }

  const notes = [`Imported ${plural(properties.length, 'property', 'properties')}. Read-only ones are telemetry.`];
  if (omitted.length > 0) notes.push(`Not imported: ${omitted.join(', ')}.`);
  return { schemas, notes };
}

function importSchema(schemas: TypeSchemas, schema: JsonObject, source: Source): Imported {
  if (!['properties', '$ref', 'allOf', 'anyOf', 'oneOf'].some((keyword) => keyword in schema)) {
    throw new Error('The file declares no fields: it has no "properties". Choose a JSON Schema or a thing model.');
  }
  const notes = [`Imported ${plural(declaredFields({ [source]: schema }).length, 'field')}.`];
  const replaced = declaredFields(schemas).filter((field) => field.source === source);
  if (replaced.length > 0) notes.push(`The schema replaces: ${replaced.map(({ path }) => path.join('.')).join(', ')}.`);
  return { schemas: { ...schemas, [source]: schema }, notes };
}

/** A JSON Schema replaces the schema of `source`. A thing model adds its properties, or replaces those of their name. */
export function importFile(schemas: TypeSchemas, bytes: Uint8Array, source: Source): Imported {
  const document = parse(bytes);
  const isThing = JSON.stringify([document['@context'], document['@type']]).match(/w3\.org\/\d+\/wot\/|ThingModel/);
  return isThing ? importThingModel(schemas, document) : importSchema(schemas, document, source);
}
