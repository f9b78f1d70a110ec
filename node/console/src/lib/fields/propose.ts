/** Proposes the fields of a type from what its devices report. */
import { api, ok, optional } from '../api';
import { capitalize, plural } from '../format';
import { isObject } from '../json';
import { session } from '../session.svelte';
import { kindOfValue, type Source } from './declared';
import { BLANK, type Cells } from './rows';

const DEVICES_MAX = 10;
/** Names of texts that change with each message, such as `ts`, `sent_at` and `messageId`. */
const UNIQUE_TEXT = /(^|[._-])(ts|time|timestamp|date|datetime|at|id|uuid)$|[a-z](At|Id|Time)$/;

/** Turns `flow_temp` and `flowTemp` into "Flow temp". */
function labelOf(name: string): string {
  const words = name.replace(/(?<=[a-z])[A-Z](?=[a-z])/g, (letter) => ` ${letter.toLowerCase()}`);
  return capitalize(words.replace(/[._-]+/g, ' ').trim());
}

function field(source: Source, name: string, kind: Cells['kind']): Cells {
  return { ...BLANK, source, name, kind, label: labelOf(name) };
}

function shadowFields(source: Source, value: unknown, path: string[] = []): Cells[] {
  if (!isObject(value)) return path.length > 0 ? [field(source, path.join('.'), kindOfValue(value))] : [];
  return Object.entries(value).flatMap(([name, inner]) => shadowFields(source, inner, [...path, name]));
}

async function deviceFields(id: string): Promise<Cells[]> {
  const path = { id, name: '$classic' };
  const [latest, recorded, shadow] = await Promise.all([
    ok(api.GET('/api/v1/devices/{id}/metrics', { params: { path } })),
    ok(api.GET('/api/v1/devices/{id}/history/metrics', { params: { path } })),
    session.may('shadows')
      ? optional(ok(api.GET('/api/v1/devices/{id}/shadows/{name}', { params: { path } })))
      : undefined,
  ]);

  const units = new Map(recorded.items.map(({ name, unit }) => [name, unit ?? '']));
  const metrics = [...Object.keys(latest.metrics), ...units.keys()].filter((name) => !name.startsWith('$'));
  return [
    ...shadowFields('desired', shadow?.desired),
    ...metrics.map((name) => ({ ...field('telemetry', name, 'number'), unit: units.get(name) ?? '' })),
    ...Object.entries(latest.states ?? {}).map(([name, { value }]) => field('telemetry', name, kindOfValue(value))),
    ...shadowFields('reported', shadow?.reported),
  ];
}

/** Keeps one row for each name. A text or a boolean also needs a row of telemetry, which makes Umbel store it. */
export function newFields(known: Cells[], seen: Cells[]): Cells[] {
  const all = [...known];
  const rank = ({ source }: Cells) => ['desired', 'telemetry', 'reported'].indexOf(source);
  for (const candidate of seen.toSorted((a, b) => rank(a) - rank(b))) {
    const isState = candidate.source === 'telemetry' && candidate.kind !== 'number';
    const needsOwnRow = isState || candidate.source === 'desired';
    const isKnown = all.some(
      ({ name, source }) => name === candidate.name && (!needsOwnRow || source === candidate.source),
    );
    if (!isKnown) all.push(candidate);
  }
  return all.slice(known.length);
}

/** Converts the fields that Umbel does not store yet. Omits times and IDs, which would store a change per message. */
export function unstoredFields(unstored: { name: string; kind: string }[]): { fields: Cells[]; omitted: string[] } {
  const omitted = unstored.filter(({ name, kind }) => kind !== 'boolean' && UNIQUE_TEXT.test(name));
  const fields = unstored
    .filter((found) => !omitted.includes(found))
    .map(({ name, kind }) => field('telemetry', name, kind === 'boolean' ? 'boolean' : 'text'));
  return { fields, omitted: omitted.map(({ name }) => name) };
}

export async function proposeFields(type: string, known: Cells[]): Promise<{ fields: Cells[]; notes: string[] }> {
  if (!type) throw new Error('Enter the name of the type first.');
  const query = { type, sort: '-last_seen', limit: DEVICES_MAX };
  const { items: devices } = await ok(api.GET('/api/v1/devices', { params: { query } }));
  if (devices.length === 0) throw new Error(`No device has the type ${type}. Give it to a device that reports.`);

  const seen: Cells[] = [];
  for (const { id } of devices) seen.push(...(await deviceFields(id)));

  const mayReadStreams = session.scope('streams') === '*';
  const streams = mayReadStreams ? (await ok(api.GET('/api/v1/stream-status'))).items : [];
  const unstored = streams.flatMap((stream) => stream.unstored_fields ?? []).filter((found) => found.type === type);
  const { fields: states, omitted } = unstoredFields(unstored);

  const fields = newFields(known, [...seen, ...states]);
  const notes = [`Found ${plural(fields.length, 'new field')} on ${plural(devices.length, 'device')}.`];
  if (omitted.length > 0) notes.push(`Left out as times or IDs: ${omitted.join(', ')}.`);
  if (!mayReadStreams) notes.push('Texts and booleans can be missing, because your role cannot read all streams.');
  if (!session.may('shadows')) notes.push('Fields of shadows are missing, because your role cannot read shadows.');
  return { fields, notes };
}
