//! When devices may be released: a start, an end, and maintenance windows that come back each week.

use std::time::Duration;

use super::Cancel;
use crate::{time::Timestamp, zone::Zone};

/// The days of the week, as a spec names them.
pub const DAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];

const DAY: u64 = 86_400;
const WEEK: u64 = 7 * DAY;
/// The epoch began on a Thursday.
const EPOCH_AFTER_MONDAY: u64 = 3 * DAY;

/// The times of a rollout.
#[derive(Clone, Debug, Default)]
pub struct Schedule {
    /// Not before this.
    pub start: Option<Timestamp>,
    /// Then it is aborted.
    pub end: Option<Timestamp>,
    /// What is canceled then.
    pub at_end: Cancel,
    /// Devices are released only in these; always if there are none.
    pub windows: Vec<Window>,
    /// Whose clocks the windows go by; UTC without one.
    pub(crate) zone: Zone,
}

/// A maintenance window.
#[derive(Clone, Debug)]
pub struct Window {
    /// The days on which it opens, Monday being 0.
    pub days: Vec<u64>,
    /// When it opens, after midnight.
    pub start: Duration,
    /// How long it stays open, by the clock on the wall.
    pub duration: Duration,
}

impl Schedule {
    /// Whether devices may be released now, as far as windows say.
    pub fn is_open(&self, now: Timestamp) -> bool {
        let local = self.zone.local(now).seconds() + EPOCH_AFTER_MONDAY;
        let is_open = |window: &Window| {
            window.days.iter().any(|day| {
                let opens = day * DAY + window.start.as_secs();
                (local + WEEK - opens) % WEEK < window.duration.as_secs()
            })
        };
        self.windows.is_empty() || self.windows.iter().any(is_open)
    }
}
