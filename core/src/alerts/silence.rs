//! A time in which nobody is to be notified. `catalog/silence.rs` reads it from a spec.

use super::Alert;
use crate::{ids::Name, query::Query, time::Timestamp};

/// A silence, or a window of maintenance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Silence {
    /// Its name.
    pub name: Name,
    /// For the alerts of this rule; of all, if it is absent.
    pub rule: Option<Name>,
    /// For the alerts of this group; of all, if it is absent.
    pub group: Option<String>,
    /// With it no alert is silenced: these devices are not counted.
    pub devices: Option<Query>,
    /// When it begins; at once, if it is absent.
    pub starts_at: Option<Timestamp>,
    /// When it is over.
    pub ends_at: Timestamp,
    /// Why.
    pub comment: Option<String>,
    /// Who made it so.
    pub by: String,
}

impl Silence {
    /// Whether it has begun, is not over, and means this rule.
    pub(super) fn is_for(&self, rule: &Name, now: Timestamp) -> bool {
        self.starts_at.is_none_or(|start| start <= now)
            && now < self.ends_at
            && self.rule.as_ref().is_none_or(|meant| meant == rule)
    }

    /// Whether it keeps an alert quiet now.
    pub(super) fn mutes(&self, alert: &Alert, now: Timestamp) -> bool {
        let is_group = |group: &String| group.to_lowercase() == alert.group.to_lowercase();
        self.devices.is_none()
            && self.is_for(&alert.rule, now)
            && self.group.as_ref().is_none_or(is_group)
    }
}
