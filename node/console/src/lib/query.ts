/** What the console knows of the query language: how to write a term, and what may come next. The node judges. */

export const FIELDS: Record<string, string> = {
  state: 'online, stale, offline, never',
  site: 'where it is',
  region: 'where its site is',
  type: 'what it is',
  id: 'its name, like cam-*',
  reason: 'why it is in its state',
  group: 'a group that it is in',
  firmware: 'as reported, like <2.10',
  config_version: 'what it runs, like <v1.1',
  flapping: 'comes and goes too often',
  maintenance: 'taken out of service',
  zone: 'where in its site',
  floor: 'where in its site',
  capability: 'as reported',
  listed: 'somebody put it on the list',
  near: 'LAT,LNG,KM',
  bbox: 'WEST,SOUTH,EAST,NORTH',
  'tags.': 'a tag, by its name',
  'attributes.': 'an attribute, by its name',
};

/** A value as it has to stand in a query to mean itself. */
export function quoted(value: string): string {
  const isPlain = /^[\p{L}\p{N}_][\p{L}\p{N}_.-]*$/u.test(value) && !/^(and|or|not|to)$/i.test(value);
  return isPlain ? value : `"${value.replace(/["\\]/g, '\\$&')}"`;
}

export function term(field: string, value: string): string {
  return `${field}:${quoted(value)}`;
}

/** All of these queries; empty ones say nothing. */
export function both(...queries: string[]): string {
  const parts = queries.map((query) => query.trim()).filter((query) => query && query !== '*');
  return parts.map((query) => (parts.length > 1 && /\sOR\s/.test(outside(query)) ? `(${query})` : query)).join(' ');
}

/** A query without what stands in quotes or parentheses. */
function outside(query: string): string {
  let rest = query.replace(/"(\\.|[^"\\])*"/g, '_');
  while (/\([^()]*\)/.test(rest)) rest = rest.replace(/\([^()]*\)/g, '_');
  return rest;
}

/** What is being typed before the caret: the name of a field, or a value of `field`. It begins at `from`. */
export function typing(text: string): { field?: string; prefix: string; from: number } {
  const value = /([\w.]+):(?:\((?:[^()]*\s)?)?("[^"]*|[^\s():"]*)$/.exec(text);
  if (value?.[1] && value[2] !== undefined) {
    return { field: value[1], prefix: value[2].replace(/^"/, ''), from: text.length - value[2].length };
  }
  const prefix = /[\w.]*$/.exec(text)?.[0] ?? '';
  return { prefix, from: text.length - prefix.length };
}

/** The node's complaint about a query, if it names a column (in characters, from 1). */
export function mistake(message: string): { column: number; cause: string } | undefined {
  const found = /column (\d+): (.*)/s.exec(message);
  return found?.[2] ? { column: Number(found[1]), cause: found[2] } : undefined;
}
