import type { Schemas } from '$lib/api';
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

const tagPairs = (tags: Device['tags']): string =>
  Object.entries(tags)
    .map(([name, value]) => `${name}=${value}`)
    .join(' ');

export const COLUMNS: Record<string, Column> = {
  state: { label: 'State', width: 112, text: (device) => device.state },
  since: { label: 'Since', width: 124, text: (device) => device.since, isTime: true },
  reason: { label: 'Reason', width: 180, text: (device) => reasonText(device.reason) },
  type: { label: 'Type', width: 105, text: (device) => device.type },
  site: { label: 'Site', width: 140, text: (device) => device.site },
  owner: { label: 'Owner', width: 140, text: (device) => device.owner },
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
export const PHONE_COLUMNS = ['state'];

/** The column of one tag or attribute, such as `attributes.Serial`. */
function entryColumn(name: string): Column | undefined {
  const [, map, key] = /^(tags|attributes)\.(.+)$/s.exec(name) ?? [];
  if (!key) return undefined;
  const text = (device: Device) => {
    const entries = map === 'tags' ? device.tags : device.attributes;
    return Object.hasOwn(entries, key) ? entries[key] : undefined;
  };
  return { label: key, width: 140, text };
}

/** Lists the columns of the tags or the attributes that these devices have. */
export function entryNames(devices: Device[], map: 'tags' | 'attributes'): string[] {
  const keys = new Set(devices.flatMap((device) => Object.keys(device[map])));
  return [...keys].sort().map((key) => `${map}.${key}`);
}

/** Returns the named columns in table order. Tags and attributes come last, in the given order. */
export function selectColumns(names: string[]): [name: string, column: Column][] {
  const entries = [...new Set(names)].flatMap((name): [string, Column][] => {
    const column = entryColumn(name);
    return column ? [[name, column]] : [];
  });
  return [...Object.entries(COLUMNS).filter(([name]) => names.includes(name)), ...entries];
}

/** Generous estimates in pixels. */
const CHARACTER_WIDTH = 9;
const HEADING_CHARACTER_WIDTH = 7;
const CELL_PADDING = 24;
const SORT_ARROW_WIDTH = 16;

/** If the columns need more than `available` pixels, narrows those whose values are short or missing. */
export function fitColumns(columns: [string, Column][], devices: Device[], available: number): [string, Column][] {
  if (columns.reduce((sum, [, { width }]) => sum + width, 0) <= available) return columns;

  return columns.map(([name, column]) => {
    if (name === 'state' || column.isTime) return [name, column];
    const longest = devices.reduce((length, device) => Math.max(length, column.text(device)?.length ?? 0), 0);
    const heading = column.label.length * HEADING_CHARACTER_WIDTH + (SORTABLE.includes(name) ? SORT_ARROW_WIDTH : 0);
    const needed = Math.max(heading, longest * CHARACTER_WIDTH) + CELL_PADDING;
    return [name, { ...column, width: Math.min(column.width, needed) }];
  });
}

/** Formats column names for a URL. The name of a tag or an attribute can contain the separator. */
export const joinNames = (names: string[]): string =>
  names.map((name) => name.replace(/[%,]/g, encodeURIComponent)).join(',');

export const splitNames = (text: string): string[] =>
  text.split(',').map((name) => name.replace(/%2[5C]/g, decodeURIComponent));
