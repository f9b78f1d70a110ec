import { catalog } from './catalog';
import { load, type Load } from './load.svelte';

/** So long after the last key, the node is asked. */
const TYPING_MS = 300;

/**
 * Tries a rollout without making it, whenever its spec changes: how many devices it reaches, `null` if the node cannot say.
 * `spec` gives nothing while the form is not filled in.
 */
export function dryRun(name: () => string, spec: () => object | undefined): Load<number | null> {
  return load(async (signal) => {
    const [called, tried] = [name(), spec()];
    if (!tried) return undefined;
    await new Promise((resolve) => setTimeout(resolve, TYPING_MS));
    return (await catalog.create('rollouts', called, tried, { dryRun: true, signal })).device_count ?? null;
  }) as Load<number | null>;
}

/** What has to be typed before something is done to so many devices. */
export function confirmation(devices: number | null | undefined): string | undefined {
  if (devices === null) return 'all';
  return devices !== undefined && devices > 1 ? String(devices) : undefined;
}
