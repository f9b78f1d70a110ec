//! Rollout schedules: a start time, an end time and weekly maintenance windows.

use std::time::Duration;

use super::Cancel;
use crate::{time::Timestamp, zone::Zone};

/// Weekday names as used in a spec.
pub const DAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];

const DAY: u64 = 86_400;
const WEEK: u64 = 7 * DAY;
/// The Unix epoch is a Thursday.
const EPOCH_AFTER_MONDAY: u64 = 3 * DAY;

/// Restricts when a rollout releases devices.
#[derive(Clone, Debug, Default)]
pub struct Schedule {
    /// Earliest start time.
    pub start: Option<Timestamp>,
    /// Time at which the rollout is aborted.
    pub end: Option<Timestamp>,
    /// The executions to cancel at `end`.
    pub at_end: Cancel,
    /// Devices are released only during these windows. Empty means no restriction.
    pub windows: Vec<Window>,
    /// Time zone of the windows. Defaults to UTC.
    pub(crate) zone: Zone,
}

/// A maintenance window.
#[derive(Clone, Debug)]
pub struct Window {
    /// Weekdays on which the window opens. Monday is 0.
    pub days: Vec<u64>,
    /// Opening time, as an offset from midnight.
    pub start: Duration,
    /// Length in local wall-clock time.
    pub duration: Duration,
}

impl Schedule {
    /// Whether the maintenance windows allow releasing devices at `now`.
    pub fn is_open(&self, now: Timestamp) -> bool {
        let local_secs = self.zone.local(now).seconds() + EPOCH_AFTER_MONDAY;
        let is_open = |window: &Window| {
            window.days.iter().any(|day| {
                let start_secs = day * DAY + window.start.as_secs();
                (local_secs + WEEK - start_secs) % WEEK < window.duration.as_secs()
            })
        };
        self.windows.is_empty() || self.windows.iter().any(is_open)
    }
}
