/** The rows of the table of fields. They are a view of the schemas: an edit changes only its own keywords. */
import { textOf } from '../forms/values';
import { parseNumber } from '../json';
import {
  choicesOf,
  declaredFields,
  kindOfRules,
  withField,
  type DeclaredField,
  type Kind,
  type Source,
  type TypeSchemas,
} from './declared';
import type { JsonObject } from './json-schema';

/** The content of a row's inputs. */
export interface Cells {
  /** Dots separate the levels of a nested field. */
  name: string;
  label: string;
  kind: Kind;
  unit: string;
  minimum: string;
  maximum: string;
  choices: string;
  source: Source;
}

export interface Row extends Cells {
  /** The field that the row was read from. */
  stored?: DeclaredField;
}

export type RowErrors = Partial<Record<keyof Cells, string>>;

export const BLANK: Cells = {
  name: '',
  label: '',
  kind: 'number',
  unit: '',
  minimum: '',
  maximum: '',
  choices: '',
  source: 'telemetry',
};

/** The keywords that apply to every kind. A change of the kind removes all others. */
const ANNOTATIONS = ['title', 'description', 'readOnly', '@type'];

export const isNumeric = (kind: Kind): boolean => kind === 'number' || kind === 'integer';

/** Quotes a choice that the separator would split or trim. */
function formatChoice(choice: unknown): string {
  return typeof choice === 'string' && !/^[^\s,"]([^,"\n]*[^\s,"])?$/.test(choice)
    ? JSON.stringify(choice)
    : textOf(choice);
}

function splitChoices(text: string): string[] {
  const parts = text.match(/\s*"(?:\\.|[^"\\])*"\s*(?=,|$)|[^,]+/g) ?? [];
  return [...new Set(parts.map((part) => part.trim()).filter(Boolean))];
}

function unquote(choice: string): string {
  try {
    return choice.startsWith('"') ? (JSON.parse(choice) as string) : choice;
  } catch {
    return choice;
  }
}

export function cellsOf({ source, path, rules }: DeclaredField): Cells {
  return {
    name: path.join('.'),
    label: textOf(rules.title),
    kind: kindOfRules(rules),
    unit: textOf(rules.unit),
    minimum: textOf(rules.minimum),
    maximum: textOf(rules.maximum),
    choices: choicesOf(rules).map(formatChoice).join(', '),
    source: source === 'desired' && rules.readOnly === true ? 'reported' : source,
  };
}

export function readRows(schemas: TypeSchemas): Row[] {
  return declaredFields(schemas).map((stored) => ({ ...cellsOf(stored), stored }));
}

/** The inputs of a row's values. A number has a range, unless its schema lists choices. */
export function valueInputOf(row: Row): 'range' | 'choices' | undefined {
  if (row.kind === 'text') return 'choices';
  if (!isNumeric(row.kind)) return undefined;
  const stored = row.stored && cellsOf(row.stored);
  return stored?.choices && stored.kind === row.kind ? 'choices' : 'range';
}

const isUnused = (row: Row): boolean =>
  !row.stored && [row.name, row.label, row.unit, row.minimum, row.maximum, row.choices].every((text) => !text.trim());

function nameError(row: Row, rows: Row[]): string | undefined {
  const name = row.name.trim();
  if (!name) return 'Enter a name.';
  if (name.split('.').includes('')) return 'Use dots only between the levels of a nested field.';

  const overlaps = (other: string) => `${other}.`.startsWith(`${name}.`) || name.startsWith(`${other}.`);
  const other = rows.find((other) => other !== row && other.source === row.source && overlaps(other.name.trim()));
  return other && `The name conflicts with the field "${other.name}".`;
}

export function errorsOf(row: Row, rows: Row[]): RowErrors {
  if (isUnused(row)) return {};
  const errors: RowErrors = {};
  const stored = row.stored && cellsOf(row.stored);
  const isNumber = (text: string) => !text.trim() || parseNumber(text.trim()) !== undefined;

  const name = row.name === stored?.name && row.source === stored.source ? undefined : nameError(row, rows);
  if (name) errors.name = name;

  if (valueInputOf(row) === 'range') {
    for (const bound of ['minimum', 'maximum'] as const)
      if (!isNumber(row[bound])) errors[bound] = 'Enter a number, such as 21 or 0.5.';
    if (parseFloat(row.minimum) > parseFloat(row.maximum)) errors.maximum ??= 'The maximum is below the minimum.';
  } else if (isNumeric(row.kind) && !splitChoices(row.choices).every(isNumber)) {
    errors.choices = 'Enter numbers, separated by commas.';
  }
  return errors;
}

/** The keywords of a row. Those that the table does not show keep their values. */
function rulesOf(row: Row): JsonObject {
  const before = row.stored ? cellsOf(row.stored) : BLANK;
  const keepsKind = row.stored !== undefined && row.kind === before.kind;
  const kept = Object.entries(row.stored?.rules ?? {}).filter(([name]) => keepsKind || ANNOTATIONS.includes(name));
  const rules = new Map(kept);

  function write(cell: keyof Cells, keyword: string, parse: (text: string) => unknown = String): void {
    if (keepsKind && row[cell] === before[cell]) return;
    const text = row[cell].trim();
    if (text) rules.set(keyword, parse(text));
    else rules.delete(keyword);
  }

  // A text can be a union with other scalars, which a `type` would exclude.
  const otherChoices = choicesOf(Object.fromEntries(kept)).filter((choice) => typeof choice !== 'string');
  const isUnion = row.kind === 'text' && (rules.has('anyOf') || rules.has('oneOf') || otherChoices.length > 0);
  const parseText = (text: string) => otherChoices.find((choice) => textOf(choice) === text) ?? unquote(text);

  if (row.kind !== 'other' && !rules.has('type') && !isUnion)
    rules.set('type', row.kind === 'text' ? 'string' : row.kind);
  if (row.source === 'desired') rules.delete('readOnly');
  write('label', 'title');
  if (isNumeric(row.kind)) write('unit', 'unit');
  if (valueInputOf(row) === 'range') {
    write('minimum', 'minimum', parseNumber);
    write('maximum', 'maximum', parseNumber);
  } else if (valueInputOf(row) === 'choices') {
    write('choices', 'enum', (text) => splitChoices(text).map(row.kind === 'text' ? parseText : parseNumber));
  }
  return Object.fromEntries(rules);
}

function placeOf(row: Row): Omit<DeclaredField, 'rules'> {
  const before = row.stored && cellsOf(row.stored);
  return {
    source: row.stored && row.source === before?.source ? row.stored.source : row.source,
    path: row.stored && row.name === before?.name ? row.stored.path : row.name.trim().split('.'),
  };
}

function isEdited(row: Row): boolean {
  return !row.stored || Object.entries(cellsOf(row.stored)).some(([cell, text]) => row[cell as keyof Cells] !== text);
}

/** Applies the rows to the schemas that they were read from. A row with an error keeps its stored field. */
export function writeRows(base: TypeSchemas, rows: Row[]): TypeSchemas {
  const key = ({ source, path }: Omit<DeclaredField, 'rules'>) => JSON.stringify([source, path]);
  const edited = rows.filter((row) => isEdited(row) && !isUnused(row) && Object.keys(errorsOf(row, rows)).length === 0);
  const places = rows.flatMap((row) => (edited.includes(row) ? placeOf(row) : (row.stored ?? [])));
  const remaining = new Set(places.map(key));

  let schemas = base;
  for (const field of declaredFields(base)) {
    if (!remaining.has(key(field))) schemas = withField(schemas, field, undefined);
  }
  for (const row of edited) schemas = withField(schemas, placeOf(row), rulesOf(row));
  return schemas;
}
