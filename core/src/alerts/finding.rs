//! What an evaluation of a rule found, and the words for it.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

use super::{EXAMPLES_MAX, Standing};
use crate::{
    certificates::{Certificate, Status},
    query::Query,
    rollouts::{Rollout, State},
    sinks,
    sites::{Backlog, End, Link},
    time::{SPANS, Timestamp},
};

/// An aborted rollout stays aborted: after this it is no news.
const ABORT_IS_NEWS_FOR: Duration = Duration::from_hours(24);
/// Likewise a record that a sink has lost.
const DROP_IS_NEWS_FOR: Duration = Duration::from_mins(10);
/// Characters of a summary, which may quote what others wrote.
const SUMMARY_MAX: usize = 400;

/// One look at a rule's condition. A group without a finding is clear.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Evaluation {
    /// What was found, the gravest first.
    pub findings: Vec<Finding>,
    /// Why something may be missing.
    pub incomplete: Option<String>,
}

/// How one group is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Which; empty if the rule has one only.
    pub group: String,
    /// How bad it is.
    pub level: Level,
    /// What people are told.
    pub evidence: Evidence,
    /// The devices that the owners named. `None` if the rule tracks no devices.
    pub named: Option<BTreeMap<String, Standing>>,
}

/// Where a group stands between the two thresholds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// An alert resolves.
    Clear,
    /// None fires, and none resolves.
    Between,
    /// An alert fires, once it has been so for the rule's hold.
    Breached,
}

/// Whose fault it is. The order is part of the format on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// The cluster's.
    Ours,
    /// That of the devices, their power or their networks.
    Theirs,
}

impl Cause {
    /// The word of the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ours => "ours",
            Self::Theirs => "theirs",
        }
    }
}

/// What people are told of a finding.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evidence {
    /// In one line.
    pub summary: String,
    /// How many are concerned.
    pub count: Option<u64>,
    /// Of how many.
    pub population: Option<u64>,
    /// Whose fault it is, and how that is known.
    pub cause: Option<(Cause, String)>,
    /// A few devices that are concerned.
    pub examples: Vec<String>,
    /// A query that lists those concerned.
    pub query: Option<String>,
}

impl Evaluation {
    /// Nothing could be found out.
    pub fn failed(why: impl Into<String>) -> Self {
        Self {
            findings: Vec::new(),
            incomplete: Some(why.into()),
        }
    }
}

impl FromIterator<Finding> for Evaluation {
    fn from_iter<I: IntoIterator<Item = Finding>>(findings: I) -> Self {
        Self {
            findings: findings.into_iter().collect(),
            incomplete: None,
        }
    }
}

impl Finding {
    /// With words and no numbers.
    pub fn new(group: &str, level: Level, summary: &str) -> Self {
        Self {
            group: group.to_owned(),
            level,
            evidence: Evidence {
                summary: one_line(summary),
                ..Evidence::default()
            },
            named: None,
        }
    }

    /// Of a rollout that `driver` paused or aborted. What people stopped, they know of.
    pub fn of_rollout(rollout: &Rollout, driver: &str, now: Timestamp) -> Self {
        let (name, state) = (&rollout.name, rollout.status.state);
        let halted = match state {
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
        let stopped = history
            .find(|step| Some(step.state) == halted)
            .filter(|step| {
                step.by == driver
                    && (state == State::Paused || now.since(step.at) < ABORT_IS_NEWS_FOR)
            });
        let (level, why) = match stopped {
            Some(step) => (Level::Breached, step.reason.as_deref()),
            None => (Level::Clear, None),
        };
        let why = why.map(|why| format!(": {why}")).unwrap_or_default();
        Self::new(
            name.as_str(),
            level,
            &format!("rollout {name} is {state}{why}"),
        )
    }

    /// Of a stream whose last message came at `last`. Nodes forget that when they restart, so without one only the time counts
    /// that it has been `watched`.
    pub fn of_stream(
        (name, silent_for): (&str, Duration),
        last: Option<Timestamp>,
        watched: Duration,
        now: Timestamp,
    ) -> Self {
        let level = match last {
            Some(last) if now.since(last) < silent_for => Level::Clear,
            None if watched < silent_for => Level::Between,
            Some(_) | None => Level::Breached,
        };
        let summary = match level {
            Level::Clear => format!("stream {name} is receiving messages"),
            Level::Between | Level::Breached => {
                format!(
                    "stream {name} has received no messages for {}",
                    span(silent_for)
                )
            },
        };
        Self::new(name, level, &summary)
    }

    /// Of a sink that may be `max_lag` behind.
    pub fn of_sink(name: &str, status: &sinks::Status, max_lag: Duration, now: Timestamp) -> Self {
        let has_dropped = status
            .last_drop_at
            .is_some_and(|at| now.since(at) < DROP_IS_NEWS_FOR);
        let (waiting, error) = (status.waiting, status.last_error.as_ref());
        let why = error
            .map(|error| format!(": {}", error.detail))
            .unwrap_or_default();
        let (level, how) = match status.state {
            _ if has_dropped => (
                Level::Breached,
                format!(
                    "has dropped {} records, and {waiting} are queued{why}",
                    status.dropped
                ),
            ),
            sinks::State::Paused => (Level::Clear, "is paused".to_owned()),
            sinks::State::Failing => (
                Level::Breached,
                format!("cannot deliver, and {waiting} records are queued{why}"),
            ),
            _ if status.lag > max_lag => (
                Level::Breached,
                format!(
                    "is more than {} behind, and {waiting} records are queued",
                    span(max_lag)
                ),
            ),
            sinks::State::Starting => (
                Level::Between,
                "has not connected to its server yet".to_owned(),
            ),
            sinks::State::Ok => (Level::Clear, "is delivering".to_owned()),
        };
        Self::new(name, level, &format!("sink {name} {how}"))
    }

    /// Of the link of a site, whose changes may wait for `max_lag` or an interval, whichever is longer.
    pub fn of_site(
        name: &str,
        (link, backlog): (&Link, Backlog),
        max_lag: Duration,
        now: Timestamp,
    ) -> Self {
        let (waiting, max_lag) = (backlog.count, max_lag.max(link.pace.interval() * 2));
        let other = match link.end() {
            End::Cloud => format!("site {name}"),
            End::Site => "the cloud".to_owned(),
        };
        let error = link.last_error.as_ref().filter(|_| link.is_failing);
        let why = error.map_or_else(String::new, |error| format!(": {}", error.message));
        let (level, summary) = if link.is_silent(now) {
            let since = link.last_exchange.unwrap_or(link.joined_at).rfc3339();
            let said = format!(
                "no exchange with {other} since {since}, and {waiting} changes are pending{why}"
            );
            (Level::Breached, said)
        } else if backlog.oldest.is_some_and(|at| now.since(at) > max_lag) {
            let lag = span(max_lag);
            let said = format!(
                "{other} is more than {lag} behind, and {waiting} changes are pending{why}"
            );
            (Level::Breached, said)
        } else {
            (Level::Clear, format!("{other} is in sync"))
        };
        Self::new(name, level, &summary)
    }

    /// Of `count` certificates that end soon, of which these are some.
    pub fn of_certificates(count: u64, devices: Vec<String>, within: Duration) -> Self {
        let (level, what) = match count {
            0 => (Level::Clear, "no device certificate expires".to_owned()),
            1 => (Level::Breached, "1 device certificate expires".to_owned()),
            _ => (
                Level::Breached,
                format!("{count} device certificates expire"),
            ),
        };
        let mut finding = Self::new("", level, &format!("{what} within {}", span(within)));
        finding.evidence.count = Some(count);
        finding.evidence.query = query_of_ids(&devices);
        finding.evidence.examples = devices;
        finding
    }

    /// Of the nodes that are not well, each in a few words, and of the shards that nobody serves.
    pub fn of_nodes(troubles: &[String], nodes: usize, orphans: usize) -> Self {
        let mut parts: Vec<_> = match orphans {
            0 => Vec::new(),
            1 => vec!["1 shard has no owner".to_owned()],
            _ => vec![format!("{orphans} shards have no owner")],
        };
        if troubles.len() > 1 {
            parts.push(format!("{} of {nodes} nodes are unhealthy", troubles.len()));
        }
        parts.extend(troubles.iter().take(EXAMPLES_MAX).cloned());
        if parts.is_empty() {
            return Self::new(
                "",
                Level::Clear,
                "all nodes are healthy, and every shard has an owner",
            );
        }
        let mut finding = Self::new("", Level::Breached, &parts.join("; "));
        let advice = "check the nodes and shards of the cluster".to_owned();
        finding.evidence.cause = Some((Cause::Ours, advice));
        finding
    }
}

impl Certificate {
    /// Whether it locks its device out within this time. A device renews it when two thirds of its life are over: until then
    /// nothing is wrong.
    pub fn is_overdue(&self, within: Duration, now: Timestamp) -> bool {
        let lets_in = self.status == Status::Active && self.device.is_some();
        let last_third = self.not_after.since(self.not_before) / 3;
        lets_in && now < self.not_after && self.not_after.since(now) <= within.min(last_third)
    }
}

/// A value as a query has to write it to mean nothing else.
pub(super) fn quoted(value: &str) -> String {
    format!("\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\""))
}

/// A query for as many of these devices as one may name.
pub(super) fn query_of_ids(devices: &[String]) -> Option<String> {
    let ids: Vec<_> = devices.iter().map(|id| quoted(id)).collect();
    let mut queries = (1..=ids.len())
        .rev()
        .filter_map(|some| Some(format!("id:({})", ids.get(..some)?.join(" OR "))));
    queries.find(|query| query.len() <= Query::BYTES_MAX)
}

/// A span as people write it.
pub(super) fn span(span: Duration) -> String {
    let mut units = SPANS
        .iter()
        .rev()
        .map(|(unit, millis)| (unit, u128::from(*millis)));
    let whole = units.find(|(_, millis)| span.as_millis().is_multiple_of(*millis));
    let written = whole.map(|(unit, millis)| format!("{}{unit}", span.as_millis() / millis));
    written.unwrap_or_default()
}

/// A text that fits into a line of a log, a table or a header.
pub(super) fn one_line(text: &str) -> String {
    let plain = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    let mut line: String = plain.take(SUMMARY_MAX).collect();
    if text.chars().nth(SUMMARY_MAX).is_some() {
        line.push('…');
    }
    line
}
