/** Finds the device families that are in use, so that the menu can omit the others. */
import { api, ok, optional } from '$lib/api';
import { session } from '$lib/session.svelte';

/**
 * A family is in use if its profile is installed, or if the user can see one of its devices. Returns `undefined` if
 * that is unknown.
 */
export async function isUsed(name: string, signal: AbortSignal): Promise<boolean | undefined> {
  // Without this permission, the family's page can be the only one that the user needs.
  if (!session.may('devices')) return true;
  const profile = () => optional(ok(api.GET('/api/v1/profiles/{name}', { params: { path: { name } }, signal })));
  if (session.scope('profiles') === '*' && (await profile())) return true;
  const query = { q: `type:${name} OR attributes.profile:${name}` };
  const { count, missing_shards } = await ok(api.GET('/api/v1/devices/count', { params: { query }, signal }));
  return count === 0 && missing_shards?.length ? undefined : count > 0;
}
