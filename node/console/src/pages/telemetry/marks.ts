/** Reads the moments that a device's chart marks. */
import { api, ok, request, type Schemas } from '$lib/api';
import { link } from '$lib/links';
import type { Tone } from '$lib/ui';
import { authorText, dottedPath } from '../device/shadow-history';
import { describeEntry, type TimelinePage } from '../device/timeline';
import { seconds } from './series';
import type { MARKS } from './view';

export interface Mark {
  kind: keyof typeof MARKS;
  /** Unix seconds. */
  time: number;
  tone: Tone;
  text: string;
  href?: string;
}

export interface Marks {
  marks: Mark[];
  /** Describes what is missing. */
  notes: string[];
}

const MARKS_MAX = 200;
const EXAMPLES_MAX = 10;
const TIMELINE_KINDS: Record<string, string[]> = { connects: ['presence'], updates: ['configuration', 'execution'] };

export async function timelineMarks(
  id: string,
  wanted: string[],
  range: { from: string; to: string },
  signal: AbortSignal,
): Promise<Marks> {
  const kind = wanted.flatMap((name) => TIMELINE_KINDS[name] ?? []).join(',');
  if (!kind) return { marks: [], notes: [] };

  const query = { kind, ...range, limit: MARKS_MAX };
  const path = `/api/v1/devices/${encodeURIComponent(id)}/timeline`;
  const page = await request<TimelinePage>('GET', path, { query, signal });
  const notes = [
    ...(page.next ? [`Only the latest ${MARKS_MAX} connects and updates have marks.`] : []),
    ...(page.missing_nodes.length > 0 ? ['Marks can be missing, because a node did not respond.'] : []),
  ];
  const marks = page.items.map((entry): Mark => ({
    kind: entry.kind === 'presence' ? 'connects' : 'updates',
    time: seconds(entry.at),
    ...describeEntry(entry),
  }));
  return { marks, notes };
}

/** An alert names at most ten current and ten earlier devices. If it can have more, its group decides. */
function concerns(alert: Schemas['Alert'], device: Schemas['Device']): boolean {
  const named = [...alert.examples, ...(alert.past_examples ?? [])];
  if (named.includes(device.id)) return true;
  if (named.length < EXAMPLES_MAX || alert.group == null) return false;
  return (['site', 'region', 'type'] as const).some((field) => field === alert.by && device[field] === alert.group);
}

export async function alertMarks(device: Schemas['Device'], signal: AbortSignal): Promise<Marks> {
  const page = await ok(api.GET('/api/v1/alerts', { params: { query: { limit: MARKS_MAX } }, signal }));
  const marks = page.items.flatMap((alert): Mark[] => {
    if (!alert.fired_at || !concerns(alert, device)) return [];
    const href = link.alert(String(alert.id));
    const name = `Alert ${alert.rule}${alert.group ? ` for ${alert.group}` : ''}`;
    const fired: Mark = {
      kind: 'alerts',
      time: seconds(alert.fired_at),
      tone: 'warn',
      text: `${name} fired`,
      href,
    };
    if (!alert.resolved_at) return [fired];
    return [fired, { ...fired, time: seconds(alert.resolved_at), tone: 'idle', text: `${name} resolved` }];
  });
  return { marks, notes: page.next ? [`Only the fleet's latest ${MARKS_MAX} alerts have marks.`] : [] };
}

export function shadowMarks({ items }: Schemas['ShadowVersions']): Mark[] {
  return items.flatMap(({ at, author, changes }): Mark[] => {
    if (!at || !author) return [];
    const values = changes.map(
      ({ pointer, after }) => `${dottedPath(pointer)} ${after === undefined ? 'removed' : JSON.stringify(after)}`,
    );
    return [
      {
        kind: 'updates',
        time: seconds(at),
        tone: 'info',
        text: `Desired ${values.join(', ')}, by ${authorText(author)}`,
      },
    ];
  });
}
