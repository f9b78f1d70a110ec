/** Builds the list "Needs attention" from the overview's data: most severe first, without duplicates. */
import type { Schemas } from '$lib/api';
import { DOWN_QUERY, downCount, expectedCount, health } from '$lib/fleet';
import { capitalize, count, plural } from '$lib/format';
import { link } from '$lib/links';
import type { Tone } from '$lib/ui';

export type Alert = Schemas['Alert'];

export interface Issue {
  key: string;
  tone: Tone;
  title: string;
  detail?: string;
  since?: string;
  side?: 'ours' | 'theirs';
  /** Set if the alert is acknowledged or silenced. */
  handled?: string;
  /** The site whose devices provide the cause and the start time. */
  site?: string;
  href: string;
  button: string;
}

export interface OverviewData {
  now: number;
  alerts?: Schemas['Alerts'];
  /** Newest first. */
  deliveries?: Schemas['Delivery'][];
  rules?: Schemas['RuleStatus'][];
  fleet?: Schemas['FleetSummary'];
  cluster?: Schemas['Cluster'];
  nodes?: Schemas['Node'][];
  /** Warnings of the cluster, and of the node that serves the console. */
  warnings?: string[];
  overload?: Schemas['NodeOverload'][];
  quarantined?: Schemas['Quarantined'][];
  rollouts?: Schemas['RolloutStatus'][];
  /** The names of the rollouts that wait only for absent devices. */
  stalled?: string[];
}

const UNEVALUATED_MS = 300_000;
const UNDELIVERED_MS = 86_400_000;
const STALLED_MS = 600_000;
const ORDER: Tone[] = ['bad', 'warn', 'info', 'idle'];
const SEVERITY: Record<string, Tone> = { critical: 'bad', warning: 'warn' };

export function findIssues(known: OverviewData): Issue[] {
  const alerts = (known.alerts?.items ?? []).filter((alert) => alert.state !== 'pending');
  const isTold = (by: string, group: string) => alerts.some((alert) => alert.by === by && alert.group === group);
  // The alert for nodes has neither a group nor a device query.
  const hasNodeAlert = alerts.some((alert) => alert.cause === 'ours' && !alert.by && !alert.query);
  const all = [
    ...shardIssues(known.cluster),
    ...(hasNodeAlert ? [] : (known.nodes ?? [])).flatMap(nodeIssues),
    ...(known.overload ?? []).map(overloadIssue),
    ...alerts.map(alertIssue),
    ...(known.fleet?.sites ?? []).filter((site) => !isTold('site', site.name)).flatMap(siteIssues),
    ...fleetIssues(known.fleet, alerts),
    ...ruleIssues(known),
    ...channelIssues(known),
    ...lostChangeIssues(known),
    ...(known.warnings ?? []).map(warningIssue),
    ...quarantineIssues(known.quarantined ?? []),
    ...(known.rollouts ?? [])
      .filter((rollout) => !isTold('rollout', rollout.name))
      .flatMap((rollout) => rolloutIssues(rollout, known.stalled ?? [])),
  ];
  const rank = ({ tone, handled }: Issue) => ORDER.indexOf(tone) + (handled ? ORDER.length : 0);
  return all.sort((one, other) => rank(one) - rank(other));
}

function alertIssue(alert: Alert): Issue {
  const taken = alert.state === 'acknowledged' ? `acknowledged by ${alert.acknowledged_by ?? 'a user'}` : undefined;
  return {
    key: `alert ${alert.id}`,
    tone: SEVERITY[alert.severity] ?? 'info',
    title: capitalize(alert.summary),
    detail: capitalize(alert.cause_detail ?? alert.description ?? ''),
    since: alert.since,
    side: alert.cause === 'ours' || alert.cause === 'theirs' ? alert.cause : undefined,
    handled: alert.state === 'silenced' ? 'silenced' : taken,
    ...remedy(alert),
  };
}

/** Links to the page where the user can fix the problem. */
function remedy({ id, by, group }: Alert): Pick<Issue, 'href' | 'button'> {
  if (by === 'rollout' && group) return { href: link.rollout(group), button: 'Open rollout' };
  if (by === 'sink' && group) return { href: link.resource('sinks', group), button: 'Open sink' };
  return { href: link.alert(String(id)), button: 'Open alert' };
}

/** Reports rules that are not being evaluated, because they would hide real alerts. */
function ruleIssues({ alerts, now }: OverviewData): Issue[] {
  const issue = { key: 'rules', tone: 'warn', side: 'ours', href: '/alerts', button: 'Open alerts' } as const;
  if (alerts?.evaluated_at && now - Date.parse(alerts.evaluated_at) > UNEVALUATED_MS) {
    return [{ ...issue, title: 'Alert rules are not being evaluated', since: alerts.evaluated_at }];
  }
  const [first] = alerts?.problems ?? [];
  if (!alerts || !first) return [];
  const title = `${plural(alerts.problems.length, 'alert rule')} cannot be fully evaluated`;
  return [{ ...issue, title, detail: `${first.rule}: ${first.detail}` }];
}

/** Channels whose last delivery failed. */
function channelIssues({ deliveries = [], now }: OverviewData): Issue[] {
  const tried = deliveries.filter(({ status, error }) => status !== 'sending' || error);
  return tried
    .filter((one, at) => at === tried.findIndex(({ channel }) => channel === one.channel))
    .filter(({ status, created_at }) => status !== 'delivered' && now - Date.parse(created_at) < UNDELIVERED_MS)
    .map(({ channel, error, created_at }) => ({
      key: `channel ${channel}`,
      tone: 'warn',
      title: `Channel ${channel} cannot deliver notifications`,
      detail: capitalize(error ?? ''),
      since: created_at,
      href: link.resource('channels', channel),
      button: 'Open channel',
    }));
}

/** Rules that recently fell behind the change log. No built-in alert covers them. */
function lostChangeIssues({ rules = [], now }: OverviewData): Issue[] {
  return rules.flatMap(({ name, last_failure, last_failure_at: since }): Issue[] => {
    const detail = /^ChangeLog: (.+)/.exec(last_failure ?? '')?.[1];
    if (!detail || !since || now - Date.parse(since) > UNDELIVERED_MS) return [];
    const href = link.resource('rules', name);
    return [
      {
        key: `rule ${name}`,
        tone: 'warn',
        title: `Rule ${name} missed changes`,
        detail,
        since,
        href,
        button: 'Open rule',
      },
    ];
  });
}

function shardIssues(cluster: OverviewData['cluster']): Issue[] {
  if (!cluster || cluster.shards_served === cluster.shards) return [];
  const title = `${cluster.shards - cluster.shards_served} of ${cluster.shards} shards are unavailable`;
  const detail =
    'The devices of these shards cannot connect or be changed. The counts below do not include them. ' +
    'Start the nodes that are down. If they are lost, the cluster page shows how to recover.';
  return [{ key: 'shards', tone: 'bad', title, detail, side: 'ours', href: '/cluster', button: 'Open cluster' }];
}

function nodeIssues({ id, state, why }: Schemas['Node']): Issue[] {
  if (state === 'up') return [];
  const tone = state === 'down' || state === 'unreachable' ? 'bad' : state === 'degraded' ? 'warn' : 'info';
  const [title, detail] = [`Node ${id} is ${state}`, capitalize(why.join('; '))];
  return [{ key: `node ${id}`, tone, title, detail, side: 'ours', href: '/cluster', button: 'Open cluster' }];
}

function overloadIssue({ node, cause, detail, rejected }: Schemas['NodeOverload']): Issue {
  return {
    ...warningIssue(`node ${String(node)} turns clients away${rejected > 0 ? `: ${count(rejected)} rejected` : ''}`),
    key: `overload ${String(node)} ${cause}`,
    detail: `Cause: ${detail}.`,
  };
}

function warningIssue(text: string): Issue {
  return { key: text, tone: 'warn', title: capitalize(text), side: 'ours', href: '/cluster', button: 'Open cluster' };
}

function quarantineIssues([first, ...others]: Schemas['Quarantined'][]): Issue[] {
  if (!first) return [];
  const title =
    others.length > 0 ? `${first.id} and ${count(others.length)} more are quarantined` : `${first.id} is quarantined`;
  const about = { detail: capitalize(first.reason), since: first.since ?? undefined, href: link.device(first.id) };
  return [{ key: 'quarantine', tone: 'warn', title, side: 'ours', ...about, button: 'Open device' }];
}

function siteIssues({ name, devices }: Schemas['PlaceCounts']): Issue[] {
  if (health(devices).tone !== 'bad') return [];
  // Bidi isolation keeps a right-to-left name from reordering the sentence.
  const title = `Outage at site \u2068${name}\u2069: ${count(downCount(devices))} of ${plural(expectedCount(devices), 'device')} down`;
  return [{ key: `site ${name}`, tone: 'bad', title, site: name, href: link.site(name), button: 'Open site' }];
}

/** Reports a fleet-wide outage even if devices have no site or the alert rules are disabled. */
function fleetIssues(fleet: OverviewData['fleet'], alerts: Alert[]): Issue[] {
  const tone = fleet && health(fleet.devices).tone;
  if (!fleet || (tone !== 'bad' && tone !== 'warn')) return [];
  // Only alerts for offline devices have both a cause and a query.
  const inAlerts = alerts.reduce((sum, alert) => sum + (alert.cause && alert.query ? (alert.count ?? 0) : 0), 0);
  const atDarkSites = fleet.sites.reduce(
    (sum, { devices }) => sum + (health(devices).tone === 'bad' ? downCount(devices) : 0),
    0,
  );
  if (2 * Math.max(inAlerts, atDarkSites) > downCount(fleet.devices)) return [];
  const title = `${count(downCount(fleet.devices))} of ${plural(expectedCount(fleet.devices), 'device')} down`;
  return [{ key: 'fleet', tone, title, site: '', href: link.devices(DOWN_QUERY), button: 'List devices' }];
}

/** Whether a stage has run for a while, and none of its remaining devices has started. */
export function isWaiting({ state, counts, history }: Schemas['RolloutStatus'], now: number): boolean {
  const { queued = 0, sent = 0, in_progress: started = 0 } = counts ?? {};
  const since = history.at(-1)?.at;
  return state === 'running' && queued + sent > 0 && started === 0 && !!since && now - Date.parse(since) > STALLED_MS;
}

function rolloutIssues({ name, state, reason, history }: Schemas['RolloutStatus'], stalled: string[]): Issue[] {
  const isPaused = state === 'paused';
  if (!isPaused && !stalled.includes(name)) return [];
  const title = `Rollout ${name} ${isPaused ? 'is paused' : 'is waiting for absent devices'}`;
  const detail = isPaused ? capitalize(reason ?? '') : 'They are offline or have never connected. You can skip them.';
  const since = history.at(-1)?.at;
  return [
    { key: `rollout ${name}`, tone: 'warn', title, detail, since, href: link.rollout(name), button: 'Open rollout' },
  ];
}
