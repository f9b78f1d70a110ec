/** Shadow fields and metadata tables of F2 controllers. */
import type { Schemas } from '$lib/api';
import type { Tone } from '$lib/ui';

export const TABLES = {
  devices: 'Devices',
  connectors: 'Connectors',
  pins: 'Pins',
  datapoints: 'Data points',
  devicetemplates: 'Templates',
  devicetypes: 'Types',
};

export const METADATA = '/api/v1/controller-metadata';

export type Row = Record<string, string | number | boolean | undefined>;

/** A row as the text of its form. */
export type Cells = Record<string, string>;

export function cellsOf(columns: string[], row: Row | undefined): Cells {
  return Object.fromEntries(columns.map((name) => [name, String(row?.[name] ?? '')]));
}

/** Applies the edits that the user made to `base` to the `current` row. */
export function rebaseCells(base: Cells, edited: Cells, current: Cells): Cells {
  return { ...current, ...Object.fromEntries(Object.entries(edited).filter(([name, text]) => text !== base[name])) };
}

/** A part at a connector that is not a sensor in the metadata, such as `strike-1`. */
export interface Component {
  name: string;
  kind: string;
  number: number;
  /** Undefined until the controller reports it. */
  state: unknown;
}

/** Some components report only on request. Their presence is inferred from the others at the connector. */
const IMPLIED: Record<string, string[]> = {
  'door-sensor': ['strike-1', 'strike-2'],
  'exit-button': ['strike-1', 'strike-2'],
  reader: ['strike-1', 'strike-2'],
  'motion-sensor': ['siren-1'],
};

const STATE_LABELS: Record<string, [on: string, off: string, tone: Tone]> = {
  strike: ['On', 'Off', 'warn'],
  siren: ['Sounding', 'Off', 'bad'],
  'exit-button': ['Pressed', 'Released', 'info'],
  'motion-sensor': ['Motion', 'No motion', 'warn'],
};

const kindOf = (name: string) => name.replace(/-\d+$/, '');

/** Lists the components of one connector from a shadow's `reported` state. */
export function components(reported: Record<string, unknown>): Component[] {
  const said = Object.keys(reported);
  const names = new Set([
    ...said,
    ...said.flatMap((name) => (Object.hasOwn(IMPLIED, kindOf(name)) && IMPLIED[kindOf(name)]) || []),
  ]);
  return [...names].sort().map((name) => ({
    name,
    kind: kindOf(name),
    number: Number(/\d+$/.exec(name)?.[0] ?? 1),
    state: reported[name],
  }));
}

/** Door contacts are labeled active or inactive, because the wiring determines which of these means open. */
export function status(kind: string, isOn: boolean): { label: string; tone: Tone } {
  const [on, off, tone] = (Object.hasOwn(STATE_LABELS, kind) && STATE_LABELS[kind]) || ['Active', 'Inactive', 'info'];
  return isOn ? { label: on, tone } : { label: off, tone: 'idle' };
}

/** Formats a value with the unit and decimals of its data point. */
export function formatReading({ value, decimals, prepend, append }: Schemas['WiredDatapoint']): string {
  if (value == null) return '–';
  const fixed = value.toFixed(decimals);
  return `${prepend}${Number(fixed) === value ? fixed : String(value)}${append}`;
}

export const formatMac = (mac: string) => mac.replace(/(..)(?!$)/g, '$1:');
