//! How long items have waited over several starts of the machine, counted by uptimes alone: a wall clock that is wrong must not
//! delete anything. Time in which the machine is off, or nobody uses the queue before it is, does not count.

use serde::{Deserialize, Serialize};

use super::row::Moment;

/// How much time a start of the machine may leave uncounted. Each count is a write.
const COUNT_EVERY: i64 = 600_000;
/// Into so many steps the longest age is cut, which bounds the marks.
const STEPS: i64 = 32;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Lifetime {
    /// Milliseconds that were counted, up to this uptime of this start.
    counted: i64,
    boot: i64,
    uptime: i64,
    /// Positions in their order, each with a count at which all rows up to it were there.
    marks: Vec<(i64, i64)>,
}

impl Lifetime {
    /// Counts the time up to now, while rows from `first` to `last` wait that may grow `max_age` old.
    pub(super) fn count(&mut self, now: Moment, (first, last): (i64, i64), max_age: i64) {
        let step = max_age / STEPS;
        if self.boot == now.boot && now.uptime - self.uptime < step.clamp(1000, COUNT_EVERY) {
            return;
        }
        let counted = self.until(now);
        (self.counted, self.boot, self.uptime) = (counted, now.boot, now.uptime);
        self.marks.retain(|(position, _)| *position >= first);
        let newest = self.marks.last().copied();
        if newest.is_none_or(|(position, then)| position < last && counted - then >= step) {
            self.marks.push((last, counted));
        }
    }

    /// How long the row at a position has waited for sure.
    pub(super) fn waited(&self, position: i64, queued: Moment, now: Moment) -> i64 {
        if queued.boot == now.boot {
            return now.uptime - queued.uptime;
        }
        let mark = self.marks.iter().find(|(last, _)| *last >= position);
        mark.map_or(0, |(_, then)| self.until(now) - *then)
    }

    fn until(&self, now: Moment) -> i64 {
        if self.boot == now.boot {
            self.counted + (now.uptime - self.uptime)
        } else {
            self.counted
        }
    }
}
