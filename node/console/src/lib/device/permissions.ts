import { load } from '../load.svelte';
import { session, type Verb } from '../session.svelte';
import { matchingIds } from './registry';

const AREAS = ['devices', 'shadows', 'clients', 'certificates'] as const;

export type Permission = [area: (typeof AREAS)[number], verb: Exclude<Verb, 'read'>];

export interface DevicePermissions {
  /** Returns the devices for which the user has a permission. */
  devices: (...permission: Permission) => string[];
  /** Whether the user has a permission for at least one of the devices. */
  may: (...permission: Permission) => boolean;
  readonly error: Error | undefined;
}

/** Finds out what the user may do with some visible devices. A user can often read more devices than they can change. */
export function devicePermissions(ids: () => string[]): DevicePermissions {
  const coversAll = (scope: string) => scope === '*' || scope === session.scope('devices');
  const byScope = load(
    async (signal) => {
      const scopes = new Set(AREAS.flatMap((area) => [session.scope(area, 'write'), session.scope(area, 'delete')]));
      const narrow = [...scopes].filter((scope) => scope !== undefined && !coversAll(scope));
      const matches = narrow.map(async (scope) => [scope, await matchingIds(ids(), scope, signal)] as const);
      return new Map(await Promise.all(matches));
    },
    { on: ['attributes'], pace: 10 },
  );
  const devices = (...permission: Permission) => {
    const scope = session.scope(...permission);
    return scope !== undefined && coversAll(scope) ? ids() : (byScope.value?.get(scope) ?? []);
  };
  return {
    devices,
    may: (...permission) => devices(...permission).length > 0,
    get error() {
      return byScope.error;
    },
  };
}
