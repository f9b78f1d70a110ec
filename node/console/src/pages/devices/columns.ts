import type { Schemas } from '$lib/api';
import { csvLine } from '$lib/download';
import { reasonText } from '$lib/presence';

export type Device = Schemas['Device'];

export interface Column {
  label: string;
  /** Minimum width in pixels. */
  width: number;
  text: (device: Device) => string | null | undefined;
  /** The value in a lossless export. Default: `text`. */
  importText?: Column['text'];
  isTime?: boolean;
}

const IMPORTABLE = ['type', 'site', 'region', 'zone', 'groups', 'tags'];

/** An import ignores the columns with the prefix `status.`. */
const importHeader = (name: string): string => (IMPORTABLE.includes(name) ? name : `status.${name}`);

const tagPairs = (tags: Device['tags']): string =>
  Object.entries(tags)
    .map(([name, value]) => `${name}=${value}`)
    .join(' ');

/** Programs read the default export, so it must stay as in release 0.3. */
export function csvHeader(columns: [string, Column][], lossless: boolean): string {
  // Excel needs the byte-order mark to detect UTF-8.
  return `\uFEFF${csvLine(['id', ...columns.map(([name]) => (lossless ? importHeader(name) : name))])}`;
}

export function csvRow(device: Device, columns: [string, Column][], lossless: boolean): string {
  const cells = columns.map(([, { text, importText = text }]) => (lossless ? importText : text)(device) ?? '');
  return csvLine([device.id, ...cells], { lossless });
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
    importText: (device) => (Object.keys(device.tags).length > 0 ? JSON.stringify(device.tags) : ''),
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

/** An export for an import also has the importable columns that the table hides. */
export function exportColumns(visible: [string, Column][], lossless: boolean): [string, Column][] {
  return lossless ? selectColumns([...visible.map(([name]) => name), ...IMPORTABLE]) : visible;
}
