import { isObject } from './json';

export interface Difference {
  /** The dotted path of the field. */
  path: string;
  before: unknown;
  after: unknown;
}

/** Compares two JSON values field by field. Arrays are compared as a whole, because a merge patch replaces them. */
export function differences(before: unknown, after: unknown, path = ''): Difference[] {
  const members = (value: unknown) => (isObject(value) ? value : value === undefined ? {} : undefined);
  const [old, next] = [members(before), members(after)];
  const names = old && next ? [...new Set([...Object.keys(old), ...Object.keys(next)])].sort() : [];
  if (!old || !next || names.length === 0) {
    return JSON.stringify(before) === JSON.stringify(after) ? [] : [{ path, before, after }];
  }
  const own = (object: Record<string, unknown>, name: string) =>
    Object.hasOwn(object, name) ? object[name] : undefined;
  return names.flatMap((name) => differences(own(old, name), own(next, name), path ? `${path}.${name}` : name));
}
