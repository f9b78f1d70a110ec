/** JSON whose numbers keep every digit, and the merge patch between two documents (RFC 7396). */

interface Raw {
  rawJSON: string;
}
type Members = Record<string, unknown>;

/** Absent in older browsers, which round what a double cannot hold. */
const { rawJSON, isRawJSON } = JSON as { rawJSON?: (text: string) => Raw; isRawJSON?: (value: unknown) => boolean };

export function parseExact(text: string): unknown {
  return JSON.parse(text, (_key, value: unknown, context?: { source?: string }) => {
    const source = typeof value === 'number' ? context?.source : undefined;
    return rawJSON && source !== undefined && source !== String(value) ? rawJSON(source) : value;
  });
}

export function isObject(value: unknown): value is Members {
  return typeof value === 'object' && value !== null && !Array.isArray(value) && !isRawJSON?.(value);
}

/** What makes `after` of `before`; `undefined` if they are the same. */
export function mergePatch(before: unknown, after: unknown): unknown {
  if (!isObject(before) || !isObject(after))
    return JSON.stringify(before) === JSON.stringify(after) ? undefined : after;
  const own = (members: Members, name: string) => (Object.hasOwn(members, name) ? members[name] : undefined);
  const changes = Object.keys({ ...before, ...after })
    .map((name) => [name, mergePatch(own(before, name) ?? null, own(after, name) ?? null)] as const)
    .filter(([, change]) => change !== undefined);
  return changes.length > 0 ? Object.fromEntries(changes) : undefined;
}

export function patched(before: unknown, patch: unknown): unknown {
  if (patch === undefined) return before;
  if (!isObject(patch)) return patch;
  const members = new Map(Object.entries(isObject(before) ? before : {}));
  for (const [name, change] of Object.entries(patch)) {
    if (change === null) members.delete(name);
    else members.set(name, patched(members.get(name), change));
  }
  return Object.fromEntries(members);
}
