/** The schemas and suggestions that forms read from the node. */
import { api, ok, request } from '../api';
import { catalog } from '../catalog';
import { capitalize } from '../format';
import { isKind, kindOf } from '../kinds';
import { session } from '../session.svelte';
import { inline, type Schema } from './schema';

const GROUP_BY = ['site', 'region', 'type', 'group', 'firmware', 'config_version'];
/** Devices can have a site or a type that the catalog does not define. */
const DEVICE_FIELDS: Record<string, string> = { sites: 'site', types: 'type' };
const BUILT_IN: Record<string, string[]> = {
  roles: ['viewer', 'operator', 'admin'],
  streams: ['telemetry', 'heartbeats'],
};

let openapi: { components: { schemas: Record<string, Schema> } } | undefined;

export async function specSchema(kinds: string, signal: AbortSignal): Promise<Schema> {
  openapi ??= await request<NonNullable<typeof openapi>>('GET', '/api/openapi.json', { signal });
  const name = kindOf(kinds).singular.split('-').map(capitalize).join('');
  return inline({ $ref: `${name}Spec` }, openapi.components.schemas);
}

async function deviceValues(source: string): Promise<string[]> {
  const by = DEVICE_FIELDS[source];
  if (!session.may('devices')) return [];
  if (source === 'metrics') {
    const { items } = await ok(api.GET('/api/v1/history/metrics', { params: { query: { from: '-1h' } } }));
    return items.map(({ name }) => name);
  }
  if (!by) return [];
  const { items } = await ok(api.GET('/api/v1/devices/counts', { params: { query: { by, limit: 1000 } } }));
  return items.map(({ value }) => value);
}

async function resourceNames(kinds: string): Promise<string[]> {
  return isKind(kinds) && session.may(kinds) ? (await catalog.all(kinds)).map(({ name }) => name) : [];
}

/** The values for an `x-suggest` hint. A failed request yields none, because users can still type a value. */
export async function suggestions(source: string): Promise<string[]> {
  if (source === 'fields') return GROUP_BY;
  const found = await Promise.all([deviceValues(source), resourceNames(source)].map((one) => one.catch(() => [])));
  return [...new Set([...(BUILT_IN[source] ?? []), ...found.flat()])].sort();
}
