/** Requests that name devices by ID. A query cannot replace them, because `id:a` also matches the device `A`. */
import { api, ApiError, ok, type Schemas } from '../api';
import { session } from '../session.svelte';

/** Keeps the URL below the 8 kB that proxies commonly accept, even with the longest IDs. */
const IDS_PER_REQUEST = 50;

/** Returns those of `ids` that exist, are visible to the user, and match the query. */
export async function matchingIds(ids: string[], q: string | undefined, signal: AbortSignal): Promise<string[]> {
  const found: string[] = [];
  for (let at = 0; at < ids.length; at += IDS_PER_REQUEST) {
    let cursor: string | undefined;
    do {
      const query = { id: ids.slice(at, at + IDS_PER_REQUEST), q, cursor };
      const page = await ok(api.GET('/api/v1/devices', { params: { query }, signal }));
      found.push(...page.items.map(({ id }) => id));
      cursor = page.next ?? undefined;
    } while (cursor);
  }
  return found;
}

/** Creates a device. Returns `undefined`, and changes nothing, if the ID is taken. */
export async function createDevice(id: string, body: Schemas['Registration']): Promise<Schemas['Device'] | undefined> {
  try {
    const headers = { 'If-None-Match': '*' };
    return await ok(api.PUT('/api/v1/devices/{id}', { params: { path: { id } }, headers, body }));
  } catch (error) {
    const status = error instanceof ApiError ? error.status : undefined;
    if (status === 412) return undefined;
    if (status !== 404) throw error;
    const scope = session.scope('devices', 'write') ?? '';
    throw new Error(`The ID ${id} is not available in your scope (${scope}). Choose another.`, { cause: error });
  }
}

/** Applies a merge patch. With a revision, it fails if the device has changed since. */
export async function patchDevice(id: string, patch: object, revision?: number): Promise<undefined> {
  const headers = revision === undefined ? undefined : { 'If-Match': `"${revision}"` };
  await ok(api.PATCH('/api/v1/devices/{id}', { params: { path: { id } }, headers, body: patch }));
}
