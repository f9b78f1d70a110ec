//! The results of a rule evaluation, and their summaries.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::{AlertDeviceState, EXAMPLES_MAX};
use crate::{
    certificates::{Certificate, Status},
    cluster::ClusterMap,
    placement::REPLICAS,
    query::Query,
    rollouts::{Rollout, State},
    share::QueueStatus,
    sinks,
    sites::{Backlog, Link, SyncSide},
    time::{DURATION_UNITS, Timestamp},
};

/// Time for which an aborted rollout alerts. The state is final, so the alert would otherwise never
/// resolve.
const ABORT_ALERT_WINDOW: Duration = Duration::from_hours(24);
/// Time for which a sink or a rule alerts after it dropped a record.
const DROP_ALERT_WINDOW: Duration = Duration::from_mins(10);
/// Maximum characters in a summary, which may quote external text.
const SUMMARY_MAX: usize = 400;

/// One evaluation of a rule. A group without a finding is clear.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Evaluation {
    /// Sorted with the most severe first.
    pub findings: Vec<Finding>,
    /// The reason why findings may be missing.
    pub incomplete_reason: Option<String>,
}

/// The result for one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Empty if the rule has only one group.
    pub group: String,
    pub level: Level,
    pub evidence: Evidence,
    /// The devices that the owners named. `None` if the rule tracks no devices.
    pub devices: Option<BTreeMap<String, AlertDeviceState>>,
}

/// The position of a group relative to the fire and clear thresholds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// An alert resolves.
    Clear,
    /// An alert neither fires nor resolves.
    Between,
    /// An alert fires after the rule's hold time.
    Breached,
}

/// The cause of an outage. The variant order is part of the storage format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// The cluster.
    Ours,
    /// The devices, their power or their networks.
    Theirs,
}

impl Cause {
    /// Returns the name used in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ours => "ours",
            Self::Theirs => "theirs",
        }
    }
}

/// The user-visible details of a finding.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evidence {
    /// A single line.
    pub summary: String,
    /// The number of affected items.
    pub count: Option<u64>,
    /// The total number of items.
    pub population: Option<u64>,
    /// The cause and its explanation.
    pub cause: Option<(Cause, String)>,
    /// A sample of the affected devices.
    pub examples: Vec<String>,
    /// A query that lists the affected devices.
    pub query: Option<String>,
}

impl Evaluation {
    /// Creates an incomplete evaluation without findings.
    pub fn failed(reason: impl Into<String>) -> Self {
        Self {
            findings: Vec::new(),
            incomplete_reason: Some(reason.into()),
        }
    }
}

impl FromIterator<Finding> for Evaluation {
    fn from_iter<I: IntoIterator<Item = Finding>>(findings: I) -> Self {
        Self {
            findings: findings.into_iter().collect(),
            incomplete_reason: None,
        }
    }
}

impl Finding {
    /// Creates a finding with only a summary.
    pub fn new(group: &str, level: Level, summary: &str) -> Self {
        Self {
            group: group.to_owned(),
            level,
            evidence: Evidence {
                summary: one_line(summary),
                ..Evidence::default()
            },
            devices: None,
        }
    }

    /// Evaluates a rollout. Only a pause or abort by `driver` alerts, because users know about
    /// their own actions.
    pub fn for_rollout(rollout: &Rollout, driver: &str, now: Timestamp) -> Self {
        let name = &rollout.name;
        let state = rollout.status.state;
        let halt_state = match state {
            State::Paused => Some(State::Paused),
            State::Aborting | State::Aborted => Some(State::Aborting),
            State::Draft
            | State::Scheduled
            | State::Running
            | State::RollingBack
            | State::RolledBack
            | State::Done => None,
        };
        let mut history = rollout.status.history.iter().rev();
        let halt_transition = history
            .find(|transition| Some(transition.state) == halt_state)
            .filter(|transition| {
                transition.by == driver
                    && (state == State::Paused || now.since(transition.at) < ABORT_ALERT_WINDOW)
            });

        let (level, reason) = match halt_transition {
            Some(transition) => (Level::Breached, transition.reason.as_deref()),
            None => (Level::Clear, None),
        };
        let reason = reason.map_or_default(|reason| format!(": {reason}"));
        Self::new(
            name.as_str(),
            level,
            &format!("rollout {name} is {state}{reason}"),
        )
    }

    /// Evaluates a stream whose last message arrived at `last_message_at`. Nodes lose that time on
    /// restart. Without it, only the `watched_for` time counts as silence.
    pub fn for_stream(
        name: &str,
        silent_for: Duration,
        last_message_at: Option<Timestamp>,
        watched_for: Duration,
        now: Timestamp,
    ) -> Self {
        let level = match last_message_at {
            Some(last_message_at) if now.since(last_message_at) < silent_for => Level::Clear,
            None if watched_for < silent_for => Level::Between,
            Some(_) | None => Level::Breached,
        };

        let summary = match level {
            Level::Clear => format!("stream {name} is receiving messages"),
            Level::Between | Level::Breached => {
                format!(
                    "stream {name} has received no messages for {}",
                    format_duration(silent_for)
                )
            },
        };
        Self::new(name, level, &summary)
    }

    /// The latest loss of changes by a rule, as a separate group of the rule for nodes.
    pub fn for_rule_loss(rule: Option<&str>, time_since_loss: Duration) -> Self {
        if time_since_loss >= DROP_ALERT_WINDOW {
            return Self::new("rules", Level::Clear, "rules keep up with the change log");
        }
        let rule = rule.map_or_else(|| "a rule".to_owned(), |name| format!("rule {name}"));
        let summary = format!(
            "{rule} fell behind the change log and lost messages: make the rule cheaper, or raise `changes.max_size`"
        );
        Self::new("rules", Level::Breached, &summary)
    }

    /// Evaluates a sink, which may lag by up to `max_lag`.
    pub fn for_sink(name: &str, status: &sinks::Status, max_lag: Duration, now: Timestamp) -> Self {
        let has_dropped = status
            .last_drop_at
            .is_some_and(|at| now.since(at) < DROP_ALERT_WINDOW);
        let queued = status.waiting;
        let error = status.last_error.as_ref();
        let error_suffix = error.map_or_default(|error| format!(": {}", error.detail));

        let (level, description) = match status.state {
            _ if has_dropped => (
                Level::Breached,
                format!(
                    "has dropped {} records, and {queued} are queued{error_suffix}",
                    status.dropped
                ),
            ),
            sinks::State::Paused => (Level::Clear, "is paused".to_owned()),
            sinks::State::Failing => (
                Level::Breached,
                format!("cannot deliver, and {queued} records are queued{error_suffix}"),
            ),
            _ if status.lag > max_lag => (
                Level::Breached,
                format!(
                    "is more than {} behind, and {queued} records are queued",
                    format_duration(max_lag)
                ),
            ),
            sinks::State::Starting => (
                Level::Between,
                "has not connected to its server yet".to_owned(),
            ),
            sinks::State::Ok => (Level::Clear, "is delivering".to_owned()),
        };

        Self::new(name, level, &format!("sink {name} {description}"))
    }

    /// The dead letters of a sink are a separate group, so that they hide no later outage.
    pub fn for_dead_letters(sink: &str, count: u64) -> Self {
        let group = format!("{sink} dead letters");
        if count == 0 {
            return Self::new(
                &group,
                Level::Clear,
                &format!("sink {sink} has no dead letters"),
            );
        }
        let summary = format!(
            "sink {sink} has dead letters ({count}): run `umbel ctl sink dead-letters {sink}`, then retry or purge them"
        );
        Self::new(&group, Level::Breached, &summary)
    }

    /// Evaluates the queue of a shared subscription, whose oldest message may wait for `max_lag`.
    pub fn for_queue(filter: &str, queue: &QueueStatus, max_lag: Duration, now: Timestamp) -> Self {
        let counters = &queue.counters;
        let has_lost = counters
            .last_loss_at
            .is_some_and(|at| now.since(at) < DROP_ALERT_WINDOW);
        let problem = if has_lost {
            format!(
                "has dropped {} messages and rejected {}",
                counters.dropped, counters.rejected
            )
        } else if queue.used_bytes() >= queue.max_bytes / 2 {
            "has used half of its size limit".to_owned()
        } else if queue.lag(now) > max_lag {
            format!("is more than {} behind", format_duration(max_lag))
        } else if queue.dead_letters.messages > 0 {
            format!("has dead letters ({})", queue.dead_letters.messages)
        } else {
            return Self::new(filter, Level::Clear, &format!("{filter} keeps up"));
        };

        let queued = queue.backlog.messages;
        let summary = format!("{filter} {problem}, and {queued} messages are queued");
        Self::new(filter, Level::Breached, &summary)
    }

    /// Evaluates a site link. Changes may be pending for `max_lag` or two sync intervals, whichever
    /// is longer.
    pub fn for_site(
        name: &str,
        link: &Link,
        backlog: Backlog,
        max_lag: Duration,
        now: Timestamp,
    ) -> Self {
        let pending_count = backlog.count;
        let max_lag = max_lag.max(link.schedule.interval() * 2);
        let peer = match link.side() {
            SyncSide::Cloud => format!("site {name}"),
            SyncSide::Site => "the cloud".to_owned(),
        };
        let error = link.last_error.as_ref().filter(|_| link.is_failing);
        let error_suffix = error.map_or_else(String::new, |error| format!(": {}", error.message));

        let (level, summary) = if link.is_silent(now) {
            let since = link.last_exchange.unwrap_or(link.joined_at).rfc3339();
            let summary = format!(
                "no exchange with {peer} since {since}, and {pending_count} changes are pending{error_suffix}"
            );
            (Level::Breached, summary)
        } else if backlog.oldest.is_some_and(|at| now.since(at) > max_lag) {
            let lag = format_duration(max_lag);
            let summary = format!(
                "{peer} is more than {lag} behind, and {pending_count} changes are pending{error_suffix}"
            );
            (Level::Breached, summary)
        } else {
            (Level::Clear, format!("{peer} is in sync"))
        };
        Self::new(name, level, &summary)
    }

    /// Reports `count` expiring certificates. `devices` is a sample.
    pub fn for_certificates(count: u64, devices: Vec<String>, window: Duration) -> Self {
        let (level, subject) = match count {
            0 => (Level::Clear, "no device certificate expires".to_owned()),
            1 => (Level::Breached, "1 device certificate expires".to_owned()),
            _ => (
                Level::Breached,
                format!("{count} device certificates expire"),
            ),
        };

        let mut finding = Self::new(
            "",
            level,
            &format!("{subject} within {}", format_duration(window)),
        );
        finding.evidence.count = Some(count);
        finding.evidence.query = query_of_ids(&devices);
        finding.evidence.examples = devices;
        finding
    }

    /// Adds the devices without a valid certificate to a finding about certificates. They come first
    /// in the sample. With `is_partial`, there may be more of them.
    #[must_use]
    pub fn with_locked_out(mut self, devices: &BTreeSet<String>, is_partial: bool) -> Self {
        let subject = match devices.len() {
            0 => return self,
            1 => "1 device has".to_owned(),
            count => format!("{count} devices have"),
        };
        let qualifier = if is_partial { "at least " } else { "" };
        let expired_summary =
            format!("{qualifier}{subject} an expired certificate and no valid one");

        let evidence = &mut self.evidence;
        evidence.summary = if self.level == Level::Clear {
            expired_summary
        } else {
            format!("{expired_summary}; {}", evidence.summary)
        };
        evidence.count = evidence.count.map(|count| count + devices.len() as u64);
        let examples = devices.iter().chain(&evidence.examples);
        evidence.examples = examples.take(EXAMPLES_MAX).cloned().collect();
        evidence.query = query_of_ids(&evidence.examples);
        self.level = Level::Breached;
        self
    }

    /// Reports unhealthy nodes, each described in `problems`, and shards without an owner.
    pub fn for_nodes(problems: &[String], node_count: usize, unowned_shards: usize) -> Self {
        let mut parts: Vec<_> = match unowned_shards {
            0 => Vec::new(),
            1 => vec!["1 shard has no owner".to_owned()],
            _ => vec![format!("{unowned_shards} shards have no owner")],
        };
        if problems.len() > 1 {
            parts.push(format!(
                "{} of {node_count} nodes are unhealthy",
                problems.len()
            ));
        }
        parts.extend(problems.iter().take(EXAMPLES_MAX).cloned());

        if parts.is_empty() {
            return Self::new(
                "",
                Level::Clear,
                "all nodes are healthy, and every shard has an owner",
            );
        }

        let mut finding = Self::new("", Level::Breached, &parts.join("; "));
        let hint = "check the nodes and shards of the cluster".to_owned();
        finding.evidence.cause = Some((Cause::Ours, hint));
        finding
    }

    /// Too few nodes after a removal. A cluster that was always that small has lost nothing.
    pub fn for_redundancy(map: &ClusterMap) -> Option<Self> {
        let has_lost_node = !map.departures.is_empty();
        let shard_nodes = map.members().filter(|(_, node)| node.profile.roles.shards);
        let count = shard_nodes.count();
        (has_lost_node && count < REPLICAS).then(|| {
            let summary = format!("after a removal, only {count} of {REPLICAS} required nodes hold shards, so the next failure stops the cluster: add a node");
            Self::new("redundancy", Level::Breached, &summary)
        })
    }

    /// A filling disk. It has its own group, so that it does not hide a later node failure.
    pub fn for_disk(node: u64, warning: &str) -> Self {
        Self::new(
            &format!("disk-{node}"),
            Level::Breached,
            &format!("node {node}: {warning}"),
        )
    }

    /// A problem with the external history store. All nodes share it, so it is one group.
    pub fn for_history_store(warning: &str) -> Self {
        Self::new("history-store", Level::Breached, warning)
    }

    /// The state of the firmware files, as a separate group of the rule for nodes.
    pub fn for_firmware(is_healthy: bool, summary: &str) -> Self {
        let level = if is_healthy {
            Level::Clear
        } else {
            Level::Breached
        };
        Self::new("firmware", level, summary)
    }

    /// The state of the scheduled backups, as a separate group of the rule for nodes.
    pub fn for_backups(is_overdue: bool, summary: &str) -> Self {
        let level = if is_overdue {
            Level::Breached
        } else {
            Level::Clear
        };
        Self::new("backups", level, summary)
    }

    /// Has its own group, so that it does not hide the alert of an overdue backup.
    pub fn for_backup_secrets(warning: &str) -> Self {
        Self::new("backup-secrets", Level::Breached, warning)
    }
}

impl Certificate {
    /// Returns whether expiry locks the device out `window` this time. Devices renew after two
    /// thirds of the lifetime, so a certificate is never overdue before that.
    pub fn is_overdue(&self, window: Duration, now: Timestamp) -> bool {
        let is_in_use = self.status == Status::Active && self.device.is_some();
        let last_third = self.not_after.since(self.not_before) / 3;
        is_in_use && now < self.not_after && self.not_after.since(now) <= window.min(last_third)
    }
}

/// Quotes a value so that a query treats it literally.
pub(super) fn quote_query_value(value: &str) -> String {
    format!("\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\""))
}

/// Builds a query for as many of the devices as fit.
pub(super) fn query_of_ids(devices: &[String]) -> Option<String> {
    let ids: Vec<_> = devices.iter().map(|id| quote_query_value(id)).collect();
    let mut queries = (1..=ids.len())
        .rev()
        .filter_map(|count| Some(format!("id:({})", ids.get(..count)?.join(" OR "))));
    queries.find(|query| query.len() <= Query::BYTES_MAX)
}

/// Formats a duration in the largest unit that divides it.
pub(super) fn format_duration(duration: Duration) -> String {
    let mut units = DURATION_UNITS
        .iter()
        .rev()
        .map(|(unit, millis)| (unit, u128::from(*millis)));
    let exact_unit = units.find(|(_, millis)| duration.as_millis().is_multiple_of(*millis));
    let text = exact_unit.map(|(unit, millis)| format!("{}{unit}", duration.as_millis() / millis));
    text.unwrap_or_default()
}

/// Truncates text and replaces control characters, for use in a log line, table or header.
pub(super) fn one_line(text: &str) -> String {
    let printable_chars = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    let mut line: String = printable_chars.take(SUMMARY_MAX).collect();
    if text.chars().nth(SUMMARY_MAX).is_some() {
        line.push('…');
    }
    line
}
