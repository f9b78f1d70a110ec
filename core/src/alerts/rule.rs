//! What people want to be told of. `catalog/alert_rule.rs` reads it from a spec.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Concern;
use crate::{ids::Name, query::Query};

/// An alert rule as the catalog has it now.
#[derive(Clone, Debug, PartialEq)]
pub struct Rule {
    /// Its name.
    pub name: Name,
    /// For whoever is notified: what it means, and what to do.
    pub description: Option<String>,
    /// What is looked at.
    pub condition: Condition,
    /// How long the condition has to hold before an alert fires.
    pub hold: Duration,
    /// Between two evaluations.
    pub every: Duration,
    /// How urgent its alerts are.
    pub severity: Severity,
    /// Who is notified; if none is named, every channel that takes all rules.
    pub channels: Vec<Name>,
    /// It is not evaluated.
    pub is_disabled: bool,
}

/// How urgent an alert is. The order is part of the format on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Severity {
    /// Good to know.
    Info,
    /// Somebody should look today.
    Warning,
    /// Somebody has to look now.
    Critical,
}

impl Severity {
    /// Every one, the least first.
    pub const ALL: [Self; 3] = [Self::Info, Self::Warning, Self::Critical];

    /// The word of the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// What a rule looks at.
#[derive(Clone, Debug, PartialEq)]
pub enum Condition {
    /// Too many devices of a group are in some way.
    Devices(Box<DeviceRule>),
    /// A stream has had no message for so long.
    Stream(Name, Duration),
    /// A rollout stopped by itself.
    Rollout,
    /// Certificates of devices end within this time.
    Certificate(Duration),
    /// Nodes are not well, or shards have no owner.
    Node,
    /// A sink fails, drops, or is further behind than this.
    Sink(Duration),
    /// The link of a site is silent, or further behind than this.
    Site(Duration),
}

/// A condition on a number or a share of devices.
#[derive(Clone, Debug, PartialEq)]
pub struct DeviceRule {
    /// Which devices are counted; all, if it is absent.
    pub devices: Option<Query>,
    /// The field whose values make the groups; one group, if it is absent.
    pub by: Option<String>,
    /// What is wrong with a device.
    pub concern: Concern,
    /// It fires with more than this.
    pub above: Threshold,
    /// It resolves with this, or less.
    pub clear: Threshold,
    /// No alert begins in a group with fewer devices.
    pub min_devices: u64,
}

/// A number or a share of devices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Threshold {
    /// So many.
    Devices(u64),
    /// So many in a million. Whole numbers, so that 10 of 100 is 10 % and not a hair more.
    Millionths(u64),
}

impl Threshold {
    /// Whether `count` of `population` is more than this.
    pub const fn is_exceeded(self, count: u64, population: u64) -> bool {
        match self {
            Self::Devices(most) => count > most,
            Self::Millionths(most) => {
                count.saturating_mul(1_000_000) > most.saturating_mul(population)
            },
        }
    }
}

/// The values of a metric that are wrong, and those that are right again.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Bound {
    /// Whether values above the limit are wrong; otherwise those below it.
    pub is_upper: bool,
    /// The last value that is not wrong.
    pub limit: f64,
    /// The first value that is right again.
    pub clear: f64,
}
