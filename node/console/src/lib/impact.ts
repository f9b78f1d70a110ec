/** Determines which devices a resource change affects. */
import type { Spec } from './catalog';
import { differences } from './diff';
import { term } from './query';
import { activeVersion, targetQuery, type ConfigurationSpec } from './versions';

export interface Impact {
  /** Matches every device that the change can affect. */
  query: string;
  effect: string;
}

function union(queries: unknown[]): string {
  const all = [...new Set(queries.filter((query) => typeof query === 'string'))];
  return all.includes('*') ? '*' : all.map((query) => (all.length > 1 ? `(${query})` : query)).join(' OR ');
}

/** `before` is undefined for a new resource, and `after` for a deleted one. Both must be valid specs. */
export function impactOf(kinds: string, name: string, before?: Spec, after?: Spec): Impact | undefined {
  const specs = [before, after].filter((spec) => spec !== undefined);
  const changed = differences(before, after).map(({ path }) => path.split('.')[0] ?? '');
  const changes = (...fields: string[]) => fields.some((field) => changed.includes(field));
  if (before && after && changed.every((field) => ['description', 'comment'].includes(field))) return undefined;

  if (kinds === 'configurations' && after) {
    const all = specs as unknown as ConfigurationSpec[];
    if (before && !changes('type', 'site') && new Set(all.map(activeVersion)).size === 1) return undefined;
    const effect = 'Devices receive the active version immediately, without stages or gates.';
    return { query: union(all.map(targetQuery)), effect };
  }
  if (kinds === 'groups' && (before ? changes('policies', 'parent', 'query') : after?.policies && after.query)) {
    const effect = 'Policies, roles and rollouts that use this group follow the change immediately.';
    return { query: union([before && term('group', name), after?.query]), effect };
  }
  if (kinds === 'profiles') {
    const types = specs.map(({ type }) => term('type', typeof type === 'string' ? type : name));
    return { query: union(types), effect: 'The profile controls the topics, messages and commands of its devices.' };
  }
  if (kinds === 'policies' && (before ? name !== 'app' : name === 'device')) {
    const effect =
      'The permissions of the devices that use this policy change immediately. The count is the whole fleet.';
    return { query: '*', effect };
  }
  if (kinds === 'authorities' && before) {
    return {
      query: '*',
      effect: 'The change applies to devices with a certificate from this CA. The count is the whole fleet.',
    };
  }
  if (kinds === 'silences' && typeof after?.devices === 'string') {
    return { query: after.devices, effect: 'Alert rules ignore these devices until the silence ends.' };
  }
  return undefined;
}
