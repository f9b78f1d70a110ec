/** JSON merge patches (RFC 7396). */
import { isObject } from './json';

type JsonObject = Record<string, unknown>;

/** Returns the patch that turns `before` into `after`, or `undefined` if they are equal. */
export function mergePatch(before: unknown, after: unknown): unknown {
  if (!isObject(before) || !isObject(after))
    return JSON.stringify(before) === JSON.stringify(after) ? undefined : after;
  const own = (members: JsonObject, name: string) => (Object.hasOwn(members, name) ? members[name] : undefined);
  const changes = Object.keys({ ...before, ...after })
    .map((name) => [name, mergePatch(own(before, name) ?? null, own(after, name) ?? null)] as const)
    .filter(([, change]) => change !== undefined);
  return changes.length > 0 ? Object.fromEntries(changes) : undefined;
}

export function applyPatch(before: unknown, patch: unknown): unknown {
  if (patch === undefined) return before;
  if (!isObject(patch)) return patch;
  const members = new Map(Object.entries(isObject(before) ? before : {}));
  for (const [name, change] of Object.entries(patch)) {
    if (change === null) members.delete(name);
    else members.set(name, applyPatch(members.get(name), change));
  }
  return Object.fromEntries(members);
}
