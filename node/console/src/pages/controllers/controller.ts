/** What the pages of F2 controllers know of their shadows and tables. */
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

/** Something at a connector that is no sensor of the metadata, such as `strike-1`. */
export interface Component {
  name: string;
  kind: string;
  number: number;
  /** Undefined if the controller has not said. */
  state: unknown;
}

/** What a connector has although it reports only when asked, by what else is there. */
const IMPLIED: Record<string, string[]> = {
  'door-sensor': ['strike-1', 'strike-2'],
  'exit-button': ['strike-1', 'strike-2'],
  reader: ['strike-1', 'strike-2'],
  'motion-sensor': ['siren-1'],
};

const WORDS: Record<string, [on: string, off: string, tone: Tone]> = {
  strike: ['On', 'Off', 'warn'],
  siren: ['Sounding', 'Off', 'bad'],
  'exit-button': ['Pressed', 'Released', 'info'],
  'motion-sensor': ['Motion', 'Still', 'warn'],
};

const kindOf = (name: string) => name.replace(/-\d+$/, '');

/** Those of one connector in the `reported` state of a shadow. */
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

/** Whether a contact that is active means an open door depends on how it is wired, so the page does not say. */
export function status(kind: string, isOn: boolean): { label: string; tone: Tone } {
  const [on, off, tone] = (Object.hasOwn(WORDS, kind) && WORDS[kind]) || ['Active', 'Inactive', 'info'];
  return isOn ? { label: on, tone } : { label: off, tone: 'idle' };
}

/** A value with its unit, and with the digits that its data point has. */
export function reading({ value, decimals, prepend, append }: Schemas['WiredDatapoint']): string {
  if (value == null) return '–';
  const fixed = value.toFixed(decimals);
  return `${prepend}${Number(fixed) === value ? fixed : String(value)}${append}`;
}

export const withColons = (mac: string) => mac.replace(/(..)(?!$)/g, '$1:');
