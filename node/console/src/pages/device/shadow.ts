/** Reading and writing shadows without losing a digit, or somebody else's change. */
import { ApiError, raw } from '$lib/api';
import { isObject, parseExact } from '$lib/json';
import { mergePatch } from '$lib/merge-patch';

export const CLASSIC = '$classic';
/** How often a write is tried again after the device reported in between. */
const ATTEMPTS = 5;

export interface Shadow {
  /** 0 if there is no such shadow. */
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
 * Makes `desired` of what `base` had. The version counts the device's reports, too, so it is no conflict as long as `desired`
 * is still that of `base`. Else nothing is written, and the shadow of now is given back.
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

/** The members in which a device is not yet as it should be. */
export function unmet(shadow: {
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
