//! Silences, which suppress notifications for a period. `catalog/silence.rs` parses them from
//! specs.

use super::Alert;
use crate::{ids::Name, query::Query, time::Timestamp};

/// A silence or a maintenance window.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Silence {
    pub name: Name,
    /// `None` matches all rules.
    pub rule: Option<Name>,
    /// `None` matches all groups.
    pub group: Option<String>,
    /// If set, these devices are excluded from the counts and no alert is silenced.
    pub devices: Option<Query>,
    /// `None` starts immediately.
    pub starts_at: Option<Timestamp>,
    pub ends_at: Timestamp,
    pub comment: Option<String>,
    /// The author of the silence.
    pub author: String,
}

impl Silence {
    /// Returns whether the silence is active and applies to `rule`.
    pub(super) fn is_active_for(&self, rule: &Name, now: Timestamp) -> bool {
        self.starts_at.is_none_or(|start| start <= now)
            && now < self.ends_at
            && self.rule.as_ref().is_none_or(|target| target == rule)
    }

    pub(super) fn mutes(&self, alert: &Alert, now: Timestamp) -> bool {
        let matches_group = |group: &String| group.to_lowercase() == alert.group.to_lowercase();
        self.devices.is_none()
            && self.is_active_for(&alert.rule, now)
            && self.group.as_ref().is_none_or(matches_group)
    }
}
