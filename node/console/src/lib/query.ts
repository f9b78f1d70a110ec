/** Helpers that build and complete device queries. Only the node validates them. */

export const FIELDS: Record<string, string> = {
  state: 'online, stale, offline, never',
  site: 'site name',
  region: 'region name',
  type: 'device type',
  id: 'device ID, such as cam-*',
  reason: 'reason for the state',
  group: 'group name',
  owner: 'customer ID of the owner',
  customer: 'customer ID of the owner or a guest',
  viewer: 'customer ID of a guest who can only view',
  firmware: 'firmware version, such as <2.10',
  config_version: 'reported version, such as <v1.1',
  flapping: 'reconnects too often',
  maintenance: 'in maintenance',
  zone: 'zone within the site',
  floor: 'floor within the site',
  capability: 'reported capability',
  listed: 'explicitly registered',
  near: 'LAT,LNG,KM',
  bbox: 'WEST,SOUTH,EAST,NORTH',
  'tags.': 'followed by a tag name',
  'attributes.': 'followed by an attribute name',
  'metrics.': 'latest number, such as metrics.battery:<20',
  'states.': 'latest text or boolean, such as states.fault:E12',
};

/** Quotes and escapes a value, if needed, so that a query matches it literally. */
export function quoteValue(value: string): string {
  const isPlain = /^[\p{L}\p{N}_][\p{L}\p{N}_.-]*$/u.test(value) && !/^(and|or|not|to)$/i.test(value);
  return isPlain ? value : `"${value.replace(/["\\]/g, '\\$&')}"`;
}

export function term(field: string, value: string): string {
  return `${field}:${quoteValue(value)}`;
}

/** Combines queries with AND. Ignores empty ones. */
export function allOf(...queries: string[]): string {
  const parts = queries.map((query) => query.trim()).filter((query) => query && query !== '*');
  return parts.map((query) => (parts.length > 1 && /\sOR\s/.test(maskNested(query)) ? `(${query})` : query)).join(' ');
}

/** Replaces the quoted and parenthesized parts of a query with placeholders. */
function maskNested(query: string): string {
  let rest = query.replace(/"(\\.|[^"\\])*"/g, '_');
  while (/\([^()]*\)/.test(rest)) rest = rest.replace(/\([^()]*\)/g, '_');
  return rest;
}

/** The token before the caret: a field name, or a value of `field`. It starts at the offset `from`. */
export function tokenAtCaret(text: string): { field?: string; prefix: string; from: number } {
  const value = /([\w.]+):(?:\((?:[^()]*\s)?)?("[^"]*|[^\s():"]*)$/.exec(text);
  if (value?.[1] && value[2] !== undefined) {
    return { field: value[1], prefix: value[2].replace(/^"/, ''), from: text.length - value[2].length };
  }
  const prefix = /[\w.]*$/.exec(text)?.[0] ?? '';
  return { prefix, from: text.length - prefix.length };
}

/** Parses the node's syntax error for a query. Columns count characters, from 1. */
export function parseSyntaxError(message: string): { column: number; cause: string } | undefined {
  const found = /column (\d+): (.*)/s.exec(message);
  return found?.[2] ? { column: Number(found[1]), cause: found[2] } : undefined;
}
