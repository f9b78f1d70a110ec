/** Device counts, and the likely cause of an outage. */
import { api, ok, type Schemas } from './api';
import { load, type Load } from './load.svelte';
import { STATES, faultDomainOf, type FaultDomain } from './presence';
import { allOf } from './query';
import { session } from './session.svelte';
import type { Tone } from './ui';

export type Counts = Schemas['StateCounts'];
export type PlaceCounts = Schemas['PlaceCounts'];

/** Query for devices that are unexpectedly offline or stale. */
export const DOWN_QUERY = 'state:(offline OR stale) maintenance:false';
const SAMPLE_SIZE = 50;

export function loadFleet(): Load<Schemas['FleetSummary'] | undefined> {
  return load(async (signal) => (session.may('devices') ? ok(api.GET('/api/v1/fleet', { signal })) : undefined), {
    on: ['presence'],
    every: 15,
    pace: 3,
  });
}

/** Counts a query's devices by state. `missing` lists the shards that are not counted. */
export async function countStates(query: string, signal: AbortSignal): Promise<{ counts: Counts; missing: number[] }> {
  const byState = (filter: string) =>
    ok(api.GET('/api/v1/devices/counts', { params: { query: { by: 'state', q: allOf(query, filter) } }, signal }));
  const [active, maintained] = await Promise.all([byState('maintenance:false'), byState('maintenance:true')]);

  const of = (state: string) => active.items.find((item) => item.value === state)?.count ?? 0;
  return {
    counts: {
      online: of('online'),
      stale: of('stale'),
      offline: of('offline'),
      never: of('never'),
      maintenance: maintained.count,
    },
    missing: [...new Set([active, maintained].flatMap((one) => one.missing_shards ?? []))],
  };
}

export const downCount = (counts: Counts) => counts.offline + counts.stale;
/** The number of devices that should be online. */
export const expectedCount = (counts: Counts) => counts.online + downCount(counts);
export const total = (counts: Counts) => expectedCount(counts) + counts.never + counts.maintenance;

export function barSegments(counts: Counts): { value: number; tone: Tone; label: string }[] {
  return [
    { value: counts.offline, ...STATES.offline },
    { value: counts.stale, ...STATES.stale },
    { value: counts.online, ...STATES.online },
    { value: counts.never + counts.maintenance, tone: 'idle', label: 'never seen or in maintenance' },
  ];
}

/** Status of a site or region. An outage means that at least half of its devices are down, and at least two. */
export function health(counts: Counts): { tone: Tone; label: string } {
  if (expectedCount(counts) === 0) return { tone: 'idle', label: 'no active devices' };
  if (downCount(counts) > 1 && downCount(counts) * 2 >= expectedCount(counts)) return { tone: 'bad', label: 'outage' };
  return downCount(counts) * 10 >= expectedCount(counts)
    ? { tone: 'warn', label: 'degraded' }
    : { tone: 'ok', label: 'healthy' };
}

export interface Outage {
  /** The most frequent reason. */
  reason: string;
  faultDomain: FaultDomain | undefined;
  /** The median time at which devices with that reason went down. One long-dead device does not affect it. */
  since: string | undefined;
}

/** Estimates the cause and start of an outage from a sample of the query's down devices. */
export async function outage(query: string, signal: AbortSignal): Promise<Outage | null> {
  const q = allOf(query, DOWN_QUERY);
  const counted = await ok(
    api.GET('/api/v1/devices/counts', { params: { query: { q, by: 'reason', limit: 1 } }, signal }),
  );
  const reason = counted.items[0]?.value.toUpperCase();
  if (!reason) return null;
  const sample = { q: allOf(q, `reason:${reason}`), limit: SAMPLE_SIZE };
  const { items } = await ok(api.GET('/api/v1/devices', { params: { query: sample }, signal }));
  const times = items.flatMap((device) => device.since ?? []).sort();
  return { reason, faultDomain: faultDomainOf(reason), since: times[Math.floor((times.length - 1) / 2)] };
}
