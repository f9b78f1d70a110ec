import type { Schemas } from '$lib/api';

export interface GroupRow {
  name: string;
  spec?: Schemas['GroupSpec'];
  /** `undefined` if the group was not counted. */
  devices?: number;
}

/** Merges the catalog's groups with those that only devices name, because a static group needs no definition. */
export function groupRows(
  defined: GroupRow[],
  assigned: Pick<Schemas['DeviceCounts'], 'items' | 'others'> | undefined,
): GroupRow[] {
  const items = assigned?.items ?? [];
  // The index ignores case.
  const counts = new Map(items.map(({ value, count }) => [value.toLowerCase(), count]));
  const definedNames = new Set(defined.map(({ name }) => name.toLowerCase()));
  const unlisted = assigned?.others === 0 ? 0 : undefined;

  return [
    ...defined.map(({ name, spec }) => ({
      name,
      spec,
      devices: counts.get(name.toLowerCase()) ?? unlisted,
    })),
    ...items
      .filter(({ value }) => !definedNames.has(value.toLowerCase()))
      .map(({ value, count }) => ({ name: value, devices: count })),
  ].sort((one, other) => one.name.localeCompare(other.name, 'en', { numeric: true }));
}
