/** Catalog resources of any kind. `kinds` is the plural, as used in paths and permissions. */
import { raw, request, type Schemas } from './api';
import { parseExact, parseVerbatim } from './json';

export type Spec = Record<string, unknown>;
export type Resource<S = Spec> = Omit<Schemas['SiteResource'], 'spec'> & {
  spec: S;
  /** Reasons why the resource has no effect. */
  warnings?: string[];
};

export interface Listing<S = Spec> {
  items: Resource<S>[];
  next?: string | null;
  configured?: Schemas['FromFile'][];
}

export interface Conditions {
  /** The revision that was edited. The write fails if the resource has changed since. */
  revision?: number;
  dryRun?: boolean;
  signal?: AbortSignal;
}

const path = (kinds: string, name: string) => `/api/v1/${kinds}/${encodeURIComponent(name)}`;

function options({ revision, dryRun, signal }: Conditions) {
  // A built-in resource has no revision.
  return { query: { dry_run: dryRun }, headers: revision ? { 'If-Match': `"${revision}"` } : undefined, signal };
}

async function parseResponse<T>(answer: Promise<Response>, parse = parseVerbatim): Promise<T> {
  return parse(await (await answer).text()) as T;
}

export const catalog = {
  page: <S = Spec>(kinds: string, cursor: string, signal?: AbortSignal) =>
    request<Listing<S>>('GET', `/api/v1/${kinds}`, { query: { cursor }, signal }),
  async all<S = Spec>(kinds: string, signal?: AbortSignal): Promise<Resource<S>[]> {
    const items: Resource<S>[] = [];
    let cursor: string | null | undefined;
    do {
      const page: Listing<S> = await request('GET', `/api/v1/${kinds}`, { query: { cursor, limit: 1000 }, signal });
      items.push(...page.items);
      cursor = page.next;
    } while (cursor);
    return items;
  },
  get: <S = Spec>(kinds: string, name: string, signal?: AbortSignal) =>
    parseResponse<Resource<S>>(raw('GET', path(kinds, name), { signal }), parseExact),
  /** Like `get`, for a resource that is written back: numbers keep their spelling. */
  source: <S = Spec>(kinds: string, name: string, signal?: AbortSignal) =>
    parseResponse<Resource<S>>(raw('GET', path(kinds, name), { signal })),
  revisions: (kinds: string, name: string, signal?: AbortSignal) =>
    parseResponse<Listing>(raw('GET', `${path(kinds, name)}/revisions`, { signal })),
  create: (kinds: string, name: string, spec: object, conditions: Conditions = {}) =>
    parseResponse<Resource>(raw('POST', `/api/v1/${kinds}`, { body: { name, spec }, ...options(conditions) })),
  replace: (kinds: string, name: string, spec: object, conditions: Conditions = {}) =>
    parseResponse<Resource>(raw('PUT', path(kinds, name), { body: { spec }, ...options(conditions) })),
  merge: (kinds: string, name: string, spec: object, conditions: Conditions = {}) =>
    parseResponse<Resource>(raw('PATCH', path(kinds, name), { body: { spec }, ...options(conditions) })),
  /** With `force`, deletes the resource even if it has dependents. */
  async remove(kinds: string, name: string, { force = false } = {}): Promise<void> {
    await raw('DELETE', path(kinds, name), { query: { force: force || undefined } });
  },
};

/** A device's site or group can be a string that is not a valid resource name. */
export function isResourceName(name: string): boolean {
  return /^\w[\w.:@+=,-]{0,127}$/.test(name);
}

/** Display name of an author. Changes by the cluster itself have the author `$umbel`. */
export function author(by: string): string {
  return by === '$umbel' ? 'Umbel' : by;
}
