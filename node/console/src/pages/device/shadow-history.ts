/** Interprets the history of a shadow's desired state. */
import type { Schemas } from '$lib/api';
import { isObject } from '$lib/json';
import { link } from '$lib/links';
import { mergePatch } from '$lib/merge-patch';
import { term } from '$lib/query';

/** Lists the fields that a restore removes. A removal sends no delta to the device. */
export function removedFields(current: unknown, restored: unknown): string[] {
  const removals = (patch: unknown, prefix: string): string[] =>
    Object.entries(isObject(patch) ? patch : {}).flatMap(([name, value]) =>
      value === null ? [prefix + name] : removals(value, `${prefix}${name}.`),
    );
  return removals(mergePatch(current, restored), '');
}

/** Converts a JSON pointer to the dotted path that diffs show. */
export function dottedPath(pointer: string): string {
  return pointer.slice(1).replaceAll('/', '.').replaceAll('~1', '/').replaceAll('~0', '~');
}

/** An MQTT app chooses its own client ID, so only `principal` identifies it. */
export function authorText({ kind, name, principal }: Schemas['ChangeAuthor']): string {
  return `${kind} ${name}${principal ? `, authenticated as ${principal}` : ''}`;
}

export function authorLink({ kind, name }: Schemas['ChangeAuthor']): string | undefined {
  if (kind === 'rule') return link.resource('rules', name);
  if (kind === 'customer') return link.devices(term('customer', name));
  if (kind === 'rollout') return link.rollout(name);
  return kind === 'site' && name !== '$cloud' ? link.site(name) : undefined;
}
