/** Conversions between input text and JSON values. */
import { isObject, parseNumber } from '../json';

export const VALUE_TYPES = ['text', 'number', 'boolean', 'object', 'list', 'null'] as const;
export type ValueType = (typeof VALUE_TYPES)[number];

export function typeOf(value: unknown): ValueType {
  if (value === undefined || typeof value === 'string') return 'text';
  if (value === null) return 'null';
  if (typeof value === 'boolean') return 'boolean';
  if (Array.isArray(value)) return 'list';
  return isObject(value) ? 'object' : 'number';
}

export function textOf(value: unknown): string {
  return typeof value === 'string' ? value : value == null ? '' : JSON.stringify(value);
}

/** Parses a number, unless the text may be a version or an ID that the node would respell, such as `2.10` or `12e3`. */
export function plainNumber(text: string): unknown {
  return /^-?\d+\.\d{1,15}0$|e\d/i.test(text) ? undefined : parseNumber(text);
}

/** Infers a value from text, for a field whose type the user has not selected. */
export function infer(text: string): unknown {
  return text === 'true' || text === 'false' ? text === 'true' : (plainNumber(text) ?? text);
}

export function convert(value: unknown, type: ValueType): unknown {
  const text = isObject(value) || Array.isArray(value) ? '' : textOf(value);
  const list = value == null || value === '' ? [] : [value];
  return { text, number: parseNumber(text) ?? 0, boolean: text === 'true', object: {}, list, null: null }[type];
}

/** An attachment that blocks the form while the input has an error. */
export function validity(error: string | undefined) {
  return (input: HTMLInputElement) => {
    input.setCustomValidity(error ?? '');
    input.ariaInvalid = error ? 'true' : null;
  };
}
