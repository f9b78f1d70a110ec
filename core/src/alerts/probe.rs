//! What owners are asked about their devices for a rule, and the counts that they answer with.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::AddAssign,
    sync::Arc,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::{Bound, Named, Standing};
use crate::{
    device::{Condition, DisconnectReason, Presence, Reason},
    query::{Facts, Field, Known, Query, Value},
    streams::Latest,
    time::Timestamp,
};

/// Devices of a group that are named. A query can name as many.
pub const EXAMPLES_MAX: usize = 10;
/// Groups that one answer holds.
pub const GROUPS_MAX: usize = 10_000;
/// A device that comes and goes too often counts as offline only after so long at a stretch.
const FLAPPING_GRACE: Duration = Duration::from_mins(1);

/// A question for the owners of devices. Devices in maintenance are not counted. A device that was never online counts
/// only if it has a value of the metric.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Probe {
    /// Which devices.
    pub among: Option<Query>,
    /// The name of the field whose values make the groups.
    pub by: Option<String>,
    /// What is wrong with a device.
    pub concern: Concern,
}

// Bounds are checked to be numbers when a rule is read.
impl Eq for Probe {}

/// What can be wrong with a device. The order is part of the format between nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Concern {
    /// It is offline.
    Offline,
    /// A query wants it.
    Matches(Query),
    /// The latest value of a metric is beyond a bound.
    Metric {
        /// Which.
        name: String,
        /// Which values are wrong.
        bound: Bound,
        /// An older value says nothing.
        max_age: Duration,
    },
    /// It has not reported a metric for some time.
    Absent {
        /// Which.
        name: String,
        /// For how long.
        silent_for: Duration,
    },
}

/// What one device counts for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Nothing is wrong.
    Fine,
    /// It makes no alert fire, and lets none resolve.
    Unsure,
    /// It is concerned.
    Affected,
    /// It is concerned, because the cluster lost or ended its connection.
    AffectedByUs,
    /// It belongs to an open alert and has no recent value, so that alert cannot resolve.
    NoData,
    /// It does not send the metric, and is not part of the total.
    Uncounted,
}

/// The state of a device, apart from its latest value.
#[derive(Clone, Copy, Debug)]
pub struct History {
    /// How long the owner has received values. It knows no older ones.
    pub listened: Duration,
    /// Whether the device belongs to an open alert of the rule.
    pub is_tracked: bool,
    /// Whether the device has had a connection or sent a heartbeat. A connection to a linked site does not count.
    pub was_online: bool,
}

impl Verdict {
    /// Of a device's presence. `flapping_for` is the time since the last change of one that comes and goes too often.
    pub fn of_presence(presence: Presence, reason: Reason, flapping_for: Option<Duration>) -> Self {
        let is_ours = matches!(
            reason,
            Reason::GatewayLost
                | Reason::Disconnected(
                    DisconnectReason::ServerError | DisconnectReason::ServerInitiated
                )
        );
        match presence {
            Presence::Never | Presence::Online => Self::Fine,
            // Its gateway is gone, and it has its grace to come back through another.
            Presence::Stale => Self::Unsure,
            Presence::Offline if flapping_for.is_some_and(|time| time < FLAPPING_GRACE) => {
                Self::Fine
            },
            Presence::Offline if is_ours => Self::AffectedByUs,
            Presence::Offline => Self::Affected,
        }
    }
}

impl Concern {
    /// The metric that it is about.
    pub fn metric(&self) -> Option<&str> {
        match self {
            Self::Metric { name, .. } | Self::Absent { name, .. } => Some(name),
            Self::Offline | Self::Matches(_) => None,
        }
    }

    /// How long a value of the metric stays recent.
    pub const fn window(&self) -> Duration {
        match self {
            Self::Metric { max_age, .. } => *max_age,
            Self::Absent { silent_for, .. } => *silent_for,
            Self::Offline | Self::Matches(_) => Duration::ZERO,
        }
    }

    /// Evaluates a device's latest value and its arrival time.
    pub fn judge_latest(
        &self,
        latest: Option<Latest>,
        history: History,
        now: Timestamp,
    ) -> Verdict {
        let window = self.window();
        let bound = match self {
            Self::Metric { bound, .. } => Some(bound),
            Self::Absent { .. } => None,
            Self::Offline | Self::Matches(_) => return Verdict::Fine,
        };
        let is_old = latest.map_or(history.listened >= window, |latest| {
            now.since(latest.at) >= window
        });
        let is_expected = latest.is_some() || history.is_tracked || history.was_online;
        match (latest, bound) {
            _ if !is_expected => Verdict::Uncounted,
            (_, None) if is_old => Verdict::Affected,
            (Some(_), None) => Verdict::Fine,
            (Some(latest), Some(bound)) if !is_old => bound.judge(latest.value, history.is_tracked),
            _ if history.is_tracked => Verdict::NoData,
            (None, Some(_)) if is_old => Verdict::Uncounted,
            _ => Verdict::Fine,
        }
    }
}

impl Bound {
    /// The clear threshold applies only to a device that has crossed the limit.
    fn judge(self, value: f64, has_crossed: bool) -> Verdict {
        let is_beyond = |limit| {
            if self.is_upper {
                value > limit
            } else {
                value < limit
            }
        };
        match (is_beyond(self.limit), has_crossed && is_beyond(self.clear)) {
            (true, _) => Verdict::Affected,
            (false, true) => Verdict::Unsure,
            (false, false) => Verdict::Fine,
        }
    }
}

impl Probe {
    /// Counts a device by its record, if the index is not enough. `by_value` evaluates its latest value, given whether it was ever
    /// online.
    pub fn count(
        &self,
        device: &Known<'_>,
        (by, now): (Option<&Field>, Timestamp),
        by_value: impl FnOnce(bool) -> Verdict,
        groups: &mut Groups,
    ) {
        let record = device.record;
        let is_among = self
            .among
            .as_ref()
            .is_none_or(|among| among.matches(device));
        let was_online = record.presence != Presence::Never;
        let may_count = was_online || self.concern.metric().is_some();
        if !is_among || !may_count || record.attributes.maintenance {
            return;
        }
        let verdict = match &self.concern {
            Concern::Offline => {
                let changed = record.connection_changed().filter(|_| device.flapping);
                let flapping_for = changed.map(|at| now.since(at));
                Verdict::of_presence(record.presence, record.reason, flapping_for)
            },
            Concern::Matches(query) if query.matches(device) => Verdict::Affected,
            Concern::Matches(_) => Verdict::Fine,
            Concern::Metric { .. } | Concern::Absent { .. } => {
                by_value(Condition::of(record, device.flapping).was_online_here())
            },
        };
        if verdict == Verdict::Uncounted {
            return;
        }
        let mut add = |value: Value<'_>| {
            groups.add(value, GroupCount::of_one(device.id, verdict));
            groups.name(value, device.id, verdict);
            false
        };
        match by {
            Some(field) => drop(device.any(field, &mut add)),
            None => drop(add(Value::Text(""))),
        }
    }
}

/// The devices of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupCount {
    /// All that count.
    pub population: u64,
    /// Those that are concerned.
    pub affected: u64,
    /// Those among these whose connection the cluster lost or ended.
    pub by_us: u64,
    /// Those that may be concerned.
    pub unsure: u64,
    /// A few that are concerned.
    pub examples: Vec<String>,
}

impl GroupCount {
    fn of_one(device: &str, verdict: Verdict) -> Self {
        let is_affected = matches!(verdict, Verdict::Affected | Verdict::AffectedByUs);
        Self {
            population: 1,
            affected: is_affected.into(),
            by_us: (verdict == Verdict::AffectedByUs).into(),
            unsure: matches!(verdict, Verdict::Unsure | Verdict::NoData).into(),
            examples: Vec::from_iter(is_affected.then(|| device.to_owned())),
        }
    }
}

impl AddAssign for GroupCount {
    fn add_assign(&mut self, other: Self) {
        self.population += other.population;
        self.affected += other.affected;
        self.by_us += other.by_us;
        self.unsure += other.unsure;
        let room = EXAMPLES_MAX.saturating_sub(self.examples.len());
        self.examples.extend(other.examples.into_iter().take(room));
    }
}

/// Counts by the value that makes a group; the empty one if devices are not grouped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Groups {
    /// The groups.
    pub counts: BTreeMap<String, GroupCount>,
    /// There were more than [`GROUPS_MAX`], so that no count can be trusted.
    pub is_cut: bool,
    /// The devices of the rule's open alerts. `None` if devices are not to be named: release 0.2 only counts.
    #[serde(skip)]
    pub tracked: Option<Arc<BTreeSet<String>>>,
    /// The tracked devices that have not recovered, and other affected devices. They travel beside the counts.
    #[serde(skip)]
    pub named: Named,
}

impl Groups {
    /// Empty counts that also name devices.
    pub fn tracking(tracked: Arc<BTreeSet<String>>) -> Self {
        Self {
            tracked: Some(tracked),
            ..Self::default()
        }
    }

    /// Names a device in the group of a value. Returns whether that group has room for more.
    pub(crate) fn name(&mut self, value: Value<'_>, device: &str, verdict: Verdict) -> bool {
        let (Some(tracked), Some(standing)) = (&self.tracked, Standing::of(verdict)) else {
            return false;
        };
        let (named, is_tracked) = ((device, standing), tracked.contains(device));
        match value {
            Value::Text(text) => self.named.add(text, named, is_tracked),
            Value::Number(number) => self.named.add(&number.to_string(), named, is_tracked),
            Value::Position(_) => false,
        }
    }

    /// Adds devices to the group of a value.
    pub fn add(&mut self, value: Value<'_>, count: GroupCount) {
        match value {
            Value::Text(text) => self.add_to(text, count),
            Value::Number(number) => self.add_to(&number.to_string(), count),
            Value::Position(_) => {},
        }
    }

    /// Whether the group of a value names as many devices as it can.
    pub fn has_examples(&self, value: Value<'_>) -> bool {
        let Value::Text(text) = value else {
            return false;
        };
        let known = self.counts.get(text);
        known.is_some_and(|known| known.examples.len() >= EXAMPLES_MAX)
    }

    fn add_to(&mut self, group: &str, count: GroupCount) {
        if let Some(known) = self.counts.get_mut(group) {
            *known += count;
        } else if self.counts.len() < GROUPS_MAX {
            self.counts.insert(group.to_owned(), count);
        } else {
            self.is_cut = true;
        }
    }
}

impl AddAssign for Groups {
    fn add_assign(&mut self, other: Self) {
        self.is_cut = self.is_cut.max(other.is_cut);
        self.named.merge(other.named);
        for (group, count) in other.counts {
            self.add_to(&group, count);
        }
    }
}
