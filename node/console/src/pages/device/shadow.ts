/** Reads and writes shadows with exact numbers and conflict detection. */
import { ApiError, raw } from '$lib/api';
import { isObject, parseExact } from '$lib/json';
import { mergePatch } from '$lib/merge-patch';

export const CLASSIC = '$classic';
/** Maximum attempts when device reports keep changing the version. */
const ATTEMPTS = 5;

export interface Shadow {
  /** 0 if the shadow does not exist. */
  version: number;
  desired: unknown;
  reported: unknown;
  delta: unknown;
}

const path = (id: string, name: string) =>
  `/api/v1/devices/${encodeURIComponent(id)}/shadows/${encodeURIComponent(name)}`;

export async function readShadow(id: string, name: string, signal?: AbortSignal): Promise<Shadow> {
  try {
    const shadow = parseExact(await (await raw('GET', path(id, name), { signal })).text()) as Shadow;
    return { ...shadow, desired: shadow.desired ?? {}, reported: shadow.reported ?? {} };
  } catch (error) {
    if (error instanceof ApiError && error.status === 404) return { version: 0, desired: {}, reported: {}, delta: {} };
    throw error;
  }
}

/**
 * Writes `desired` as a patch against `base`. Device reports also increase the version, so a version mismatch is a
 * conflict only if `desired` has changed. On a conflict, writes nothing and returns the current shadow.
 */
export async function writeDesired(
  id: string,
  name: string,
  base: Shadow,
  desired: unknown,
): Promise<Shadow | undefined> {
  let { version } = base;
  for (let attempt = 1; ; attempt++) {
    try {
      if (version === 0) await raw('PUT', path(id, name), { body: { desired }, headers: { 'If-None-Match': '*' } });
      else
        await raw('PATCH', path(id, name), {
          body: { desired: mergePatch(base.desired, desired) },
          headers: { 'If-Match': `"${version}"` },
        });
      return undefined;
    } catch (error) {
      if (!(error instanceof ApiError && error.status === 412) || attempt === ATTEMPTS) throw error;
    }
    const now = await readShadow(id, name);
    if (mergePatch(base.desired, now.desired) !== undefined) return now;
    version = now.version;
  }
}

/** The fields in which `reported` differs from `desired`. */
export function shadowDelta(shadow: {
  delta: unknown;
  reported: unknown;
}): { reported: unknown; desired: unknown } | undefined {
  const same = (shape: unknown, value: unknown): unknown =>
    isObject(shape) && isObject(value)
      ? Object.fromEntries(
          Object.keys(shape)
            .filter((name) => Object.hasOwn(value, name))
            .map((name) => [name, same(shape[name], value[name])]),
        )
      : value;
  if (!isObject(shadow.delta) || Object.keys(shadow.delta).length === 0) return undefined;
  return { desired: shadow.delta, reported: same(shadow.delta, shadow.reported ?? {}) };
}
