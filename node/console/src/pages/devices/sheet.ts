/** Maps the rows of a CSV file to devices. The node has already handled the encoding, the delimiter and quotes. */
import { draftErrors, idError, toDraft, toRegistration, type Draft, type TextField } from '$lib/device/draft';
import { count } from '$lib/format';

export interface CsvRow {
  line: number;
  fields: string[];
}

export interface DeviceRow {
  line: number;
  id: string;
  draft: Draft;
  error: string | undefined;
}

export interface Sheet {
  rows: DeviceRow[];
  /** Notes on ignored input and on assumptions. */
  notes: string[];
}

type Target = { field: TextField } | { list: 'tags' | 'attributes'; name: string };

/** The headers that `umbel ca issue --from` accepts too. An earlier one wins. */
const ID_HEADERS = [
  ...['id', 'deviceid', 'thingname', 'clientid', 'commonname', 'cn', 'device', 'devices', 'thing'],
  ...['devicename', 'name', 'hostname', 'serialnumber', 'serial'],
];
/** The other ID headers could also be a title or the name of a device. */
const CERTAIN_ID_HEADERS = ID_HEADERS.slice(0, 4);
const HEADERS: Record<TextField, string[]> = {
  type: ['type', 'devicetype', 'thingtype', 'thingtypename'],
  site: ['site', 'siteid', 'sitename'],
  region: ['region'],
  groups: ['groups', 'group'],
  zone: ['zone'],
  floor: ['floor'],
  description: ['description', 'locationdescription'],
  lat: ['lat', 'latitude'],
  lng: ['lng', 'lon', 'long', 'longitude'],
};
const SUMMARY_LABEL = /^(totals?|subtotal|sum|summe|gesamt):?$/i;
const TITLE_ROWS_MAX = 10;
const DEVICES_MAX = 10_000;

const normalized = (header: string) => header.toLowerCase().replace(/[^\p{L}\p{N}]/gu, '');

function target(header: string): Target | undefined {
  const [, list, name] = /^(tag|attribute)s?[.:]\s*(.+)$/i.exec(header) ?? [];
  if (list && name) return { list: list.toLowerCase() === 'tag' ? 'tags' : 'attributes', name };
  const field = (Object.keys(HEADERS) as TextField[]).find((field) => HEADERS[field].includes(normalized(header)));
  return field && { field };
}

function idColumn({ fields }: CsvRow, known = ID_HEADERS): number | undefined {
  const names = fields.map(normalized);
  return known.map((name) => names.indexOf(name)).find((at) => at >= 0);
}

function findHeader(rows: CsvRow[]): CsvRow | undefined {
  const top = rows.slice(0, TITLE_ROWS_MAX + 1).filter((row) => idColumn(row) !== undefined);
  const isCertain = (row: CsvRow) => idColumn(row, CERTAIN_ID_HEADERS) !== undefined || row.fields.some(target);
  return top.find(isCertain) ?? top.find((row) => row === rows[0]);
}

/** Throws if the file as a whole is unusable. An invalid row only gets an `error`. */
export function readSheet(all: CsvRow[]): Sheet {
  const notes: string[] = [];
  const header = findHeader(all) ?? { line: 0, fields: ['id'] };
  if (header.line === 0) {
    if (all.some(({ fields }) => fields.slice(1).some(Boolean)))
      throw new Error('The file has no "id" column. Add a header row, such as: id,type,site');
    notes.push('The file has no header, so each line is read as a device ID.');
  } else if (header !== all[0]) notes.push(`The lines above the header in line ${header.line} are ignored.`);

  const idAt = idColumn(header) ?? 0;
  const targets = header.fields.map(target);
  const keys = header.fields.map((name, at) =>
    at === idAt || !targets[at] ? normalized(name) : JSON.stringify(targets[at]),
  );
  const repeated = keys.findIndex((key, at) => (at === idAt || targets[at]) && keys.lastIndexOf(key) > at);
  if (repeated >= 0)
    throw new Error(`Line ${header.line} has two columns for "${header.fields[repeated] ?? ''}". Remove one of them.`);

  // Concatenated exports repeat the header.
  const body = all.filter(({ line, fields }) => line > header.line && fields.join() !== header.fields.join());
  if (body.length === 0) throw new Error('The file has no devices.');
  if (body.length > DEVICES_MAX) throw new Error(`The file has more than ${count(DEVICES_MAX)} devices. Split it.`);
  const ignored = header.fields.flatMap((name, at) =>
    at === idAt || targets[at] || !body.some(({ fields }) => fields[at]) ? [] : [name || `column ${at + 1}`],
  );
  if (ignored.length > 0)
    notes.push(`Ignored columns: ${ignored.join(', ')}. To import one, name it tags.NAME or attributes.NAME.`);

  const firstLines = new Map<string, number>();
  const rowError = (row: CsvRow, id: string) => {
    if (row.fields.slice(targets.length).some(Boolean))
      return 'The row has more cells than the header. Quote values that contain the delimiter.';
    if (SUMMARY_LABEL.test(id)) return 'This looks like a summary row.';
    const first = firstLines.get(id);
    if (first === undefined) firstLines.set(id, row.line);
    return idError(id) ?? (first === undefined ? undefined : `Line ${first} has the same ID.`);
  };
  const rows = body.map((row) => {
    const id = row.fields[idAt] ?? '';
    const draft = readDraft(row, targets);
    return { line: row.line, id, draft, error: rowError(row, id) ?? Object.values(draftErrors(draft))[0] };
  });
  return { rows, notes };
}

function readDraft({ fields }: CsvRow, targets: (Target | undefined)[]): Draft {
  const draft = toDraft();
  for (const [at, cell] of fields.entries()) {
    // A no-break space from a web page would create a second site that looks like the first.
    const value = cell.replace(/[\u00a0\u202f]/g, ' ');
    const target = targets[at];
    if (!target || !value) continue;
    if ('field' in target) draft[target.field] = value;
    else draft[target.list].push([target.name, value]);
  }
  return draft;
}

/** Lists a row's values as the import sends them. They can differ from the cells: `Floor 1` names two groups. */
export function savedValues(draft: Draft): string[] {
  const { groups, tags, attributes, location, ...fields } = toRegistration(draft);
  const { gps, ...place } = location ?? {};
  const list = (values: object, prefix = '') =>
    Object.entries(values).flatMap(([name, value]) =>
      value === undefined ? [] : `${prefix}${name}: ${String(value)}`,
    );
  return [
    ...list({ ...fields, ...place, ...gps }),
    ...(groups ?? []).map((name) => `group: ${name}`),
    ...list(tags ?? {}, 'tags.'),
    ...list(attributes ?? {}, 'attributes.'),
  ];
}
