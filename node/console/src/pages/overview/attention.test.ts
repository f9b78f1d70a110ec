import { expect, test } from 'vitest';
import type { Schemas } from '$lib/api';
import { findIssues, isWaiting, type Alert, type OverviewData } from './attention';

const AT = '2027-01-31T03:00:00Z';
const now = Date.parse(AT);

const titles = (known: Omit<OverviewData, 'now'>) => findIssues({ now, ...known }).map(({ title }) => title);
const counts = (online: number, offline: number) => ({ online, offline, stale: 0, never: 0, maintenance: 0 });

function fleet(online: number, offline: number, sites: Schemas['PlaceCounts'][] = []): Schemas['FleetSummary'] {
  const devices = counts(online, offline);
  return { at: AT, devices, sites, site_count: sites.length, regions: [], reasons: [], missing_shards: [] };
}

function alerts(...all: Partial<Alert>[]): Schemas['Alerts'] {
  const usual = { rule: 'r', severity: 'critical', state: 'firing', summary: '', since: AT, incomplete: false };
  return { items: all.map((one, id) => ({ id, examples: [], timeline: [], ...usual, ...one })), problems: [] };
}

test('an outage is not hidden by an unrelated alert or by a smaller known outage', () => {
  const oven = alerts({ summary: 'hot', query: 'metrics.temperature:>80', count: 100, state: 'silenced' });
  expect(titles({ fleet: fleet(40, 60), alerts: oven })).toEqual(['60 of 100 devices down', 'Hot']);
  const shed = [{ name: 'shed', devices: counts(0, 2) }];
  expect(titles({ fleet: fleet(40, 60, shed) })).toContain('60 of 100 devices down');
});

test('a problem that has an alert is not listed twice', () => {
  const site = { summary: 'hq', by: 'site', group: 'hq', cause: 'theirs', query: 'site:hq', count: 60 };
  const nodes = [{ id: 2, state: 'down', why: [] } as unknown as Schemas['Node']];
  const known = { fleet: fleet(40, 60, [{ name: 'hq', devices: counts(0, 60) }]), nodes };
  expect(titles(known)).toHaveLength(2);
  expect(titles({ ...known, alerts: alerts(site, { summary: 'nodes', cause: 'ours' }) })).toEqual(['Hq', 'Nodes']);
});

test('unevaluated rules and undeliverable notifications need attention', () => {
  const well = { fleet: fleet(100, 1), alerts: { ...alerts({ state: 'pending' }), evaluated_at: AT } };
  expect(titles(well)).toEqual([]);
  const problems = [{ rule: 'hot', detail: '2 shards did not answer' }];
  expect(titles({ alerts: { ...well.alerts, problems } })).toEqual(['1 alert rule cannot be fully evaluated']);
  expect(titles({ alerts: { ...well.alerts, evaluated_at: '2027-01-31T02:00:00Z' } })).toHaveLength(1);

  const sent = (channel: string, status: string) => ({ channel, status, created_at: AT }) as Schemas['Delivery'];
  const deliveries = [sent('ops', 'failed'), sent('mail', 'delivered'), sent('mail', 'failed')];
  expect(titles({ deliveries })).toEqual(['Channel ops cannot deliver notifications']);
});

test('a rollout needs attention when it has waited ten minutes for absent devices', () => {
  const history = [{ at: AT, by: '$umbel', stage: 1, state: 'running' }];
  const rollout = { name: 'r', action: 'job', state: 'running', stage: 1, stages: 1, history, counts: { sent: 2 } };
  const later = now + 601_000;
  expect([isWaiting(rollout, now), isWaiting(rollout, later)]).toEqual([false, true]);
  expect(isWaiting({ ...rollout, counts: { sent: 2, in_progress: 1 } }, later)).toBe(false);
  expect(titles({ rollouts: [rollout] })).toEqual([]);
  expect(titles({ rollouts: [rollout], stalled: ['r'] })).toEqual(['Rollout r is waiting for absent devices']);
});

test('a node that turns clients away is listed with its cause', () => {
  const overload = [{ node: 2, cause: 'session_limit', detail: 'a limit is reached', rejected: 12, seconds_ago: 1 }];
  expect(findIssues({ now, overload })).toMatchObject([
    { title: 'Node 2 turns clients away: 12 rejected', detail: 'Cause: a limit is reached.' },
  ]);
});

test('a rule that fell behind the change log needs attention for a day', () => {
  const counters = { messages: 9, matches: 9, failures: 3 };
  const rule = { ...counters, name: 'mirror', last_failure: 'ChangeLog: 3 messages left', last_failure_at: AT };
  expect(titles({ rules: [rule] })).toEqual(['Rule mirror missed changes']);
  expect(titles({ rules: [{ ...rule, last_failure_at: '2027-01-29T03:00:00Z' }] })).toEqual([]);
  expect(titles({ rules: [{ ...rule, last_failure: null }] })).toEqual([]);
});
