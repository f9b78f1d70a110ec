//! Tracks the age of items across reboots, by uptime only, so that a wrong wall clock cannot delete anything.
//!
//! Time does not count while the machine is off, or between the last use of the queue and a shutdown.

use serde::{Deserialize, Serialize};

use super::row::Moment;

/// Maximum time per boot that can go uncounted. Each count causes a write.
const COUNT_INTERVAL: i64 = 600_000;
/// Number of steps into which the maximum age is divided. This bounds the number of marks.
const STEPS: i64 = 32;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Lifetime {
    /// Milliseconds counted so far, up to `uptime` in `boot`.
    counted: i64,
    boot: i64,
    uptime: i64,
    /// Ascending positions, each with a count at which all rows up to that position existed.
    marks: Vec<(i64, i64)>,
}

impl Lifetime {
    /// Counts the time up to now. The rows `first` to `last` are queued, and expire after `max_age`.
    pub(super) fn count(&mut self, now: Moment, (first, last): (i64, i64), max_age: i64) {
        let step = max_age / STEPS;
        if self.boot == now.boot && now.uptime - self.uptime < step.clamp(1000, COUNT_INTERVAL) {
            return;
        }
        let counted = self.until(now);
        self.counted = counted;
        self.boot = now.boot;
        self.uptime = now.uptime;
        self.marks.retain(|(position, _)| *position >= first);
        let newest = self.marks.last().copied();
        if newest.is_none_or(|(position, marked_at)| position < last && counted - marked_at >= step)
        {
            self.marks.push((last, counted));
        }
    }

    /// Returns a lower bound on the age of the row at a position.
    pub(super) fn waited(&self, position: i64, queued: Moment, now: Moment) -> i64 {
        if queued.boot == now.boot {
            return now.uptime - queued.uptime;
        }
        let mark = self.marks.iter().find(|(last, _)| *last >= position);
        mark.map_or(0, |(_, marked_at)| self.until(now) - *marked_at)
    }

    fn until(&self, now: Moment) -> i64 {
        if self.boot == now.boot {
            self.counted + (now.uptime - self.uptime)
        } else {
            self.counted
        }
    }
}
