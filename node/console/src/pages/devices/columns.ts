import type { Schemas } from '$lib/api';
import { reasonText } from '$lib/presence';

export type Device = Schemas['Device'];

export interface Column {
  label: string;
  /** Minimum width in pixels. */
  width: number;
  text: (device: Device) => string | null | undefined;
  /** The value in an export. Default: `text`. */
  exported?: (device: Device) => string;
  isTime?: boolean;
}

const IMPORTABLE = ['type', 'site', 'region', 'zone', 'groups', 'tags'];

/** An import ignores the columns with the prefix `status.`. */
export const exportHeader = (name: string): string => (IMPORTABLE.includes(name) ? name : `status.${name}`);

const tagPairs = (tags: Device['tags']): string =>
  Object.entries(tags)
    .map(([name, value]) => `${name}=${value}`)
    .join(' ');

/** Uses JSON if an import could misread `NAME=VALUE` pairs. */
export function exportTags(tags: Device['tags']): string {
  const isPlain = Object.entries(tags)
    .flat()
    .every((text) => /^[\w.:/@#-]+$/.test(text));
  return isPlain ? tagPairs(tags) : JSON.stringify(tags);
}

export const COLUMNS: Record<string, Column> = {
  state: { label: 'State', width: 112, text: (device) => device.state },
  since: { label: 'Since', width: 124, text: (device) => device.since, isTime: true },
  reason: { label: 'Reason', width: 180, text: (device) => reasonText(device.reason) },
  type: { label: 'Type', width: 105, text: (device) => device.type },
  site: { label: 'Site', width: 140, text: (device) => device.site },
  region: { label: 'Region', width: 110, text: (device) => device.region },
  zone: { label: 'Zone', width: 110, text: (device) => device.location?.zone },
  firmware: { label: 'Firmware', width: 86, text: (device) => device.firmware_version },
  configuration: { label: 'Config', width: 70, text: (device) => device.configuration },
  last_seen: { label: 'Last seen', width: 124, text: (device) => device.last_seen, isTime: true },
  address: { label: 'IP address', width: 130, text: (device) => device.session?.ip },
  groups: { label: 'Groups', width: 150, text: (device) => device.groups.join(' ') },
  tags: {
    label: 'Tags',
    width: 200,
    text: (device) => tagPairs(device.tags),
    exported: (device) => exportTags(device.tags),
  },
  last_error: { label: 'Last error', width: 240, text: (device) => device.last_error?.message },
};

/** The columns by which the node can sort. */
export const SORTABLE = ['id', 'state', 'since', 'type', 'site', 'last_seen'];
export const DEFAULT_COLUMNS = ['state', 'since', 'reason', 'type', 'site', 'firmware', 'configuration'];
export const PHONE_COLUMNS = ['state', 'since'];

/** Returns the named columns in table order. */
export function selectColumns(names: string[]): [name: string, column: Column][] {
  return Object.entries(COLUMNS).filter(([name]) => names.includes(name));
}
