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
    #[serde(rename = "counted")]
    elapsed_ms: i64,
    boot: i64,
    uptime: i64,
    /// Ascending positions, each with a count at which all rows up to that position existed.
    #[serde(rename = "marks")]
    checkpoints: Vec<(i64, i64)>,
}

impl Lifetime {
    /// Counts the time up to now. The rows `first_position` to `last` are queued, and expire after `max_age_ms`.
    pub(super) fn advance(
        &mut self,
        now: Moment,
        first_position: i64,
        last_position: i64,
        max_age_ms: i64,
    ) {
        let step_ms = max_age_ms / STEPS;
        if self.boot == now.boot_id
            && now.uptime_ms - self.uptime < step_ms.clamp(1000, COUNT_INTERVAL)
        {
            return;
        }
        let elapsed_ms = self.elapsed_at(now);
        self.elapsed_ms = elapsed_ms;
        self.boot = now.boot_id;
        self.uptime = now.uptime_ms;
        self.checkpoints
            .retain(|(position, _)| *position >= first_position);
        let newest = self.checkpoints.last().copied();
        if newest.is_none_or(|(position, checkpoint_ms)| {
            position < last_position && elapsed_ms - checkpoint_ms >= step_ms
        }) {
            self.checkpoints.push((last_position, elapsed_ms));
        }
    }

    /// Returns a lower bound on the age of the row at a position.
    pub(super) fn row_age(&self, position: i64, queued_at: Moment, now: Moment) -> i64 {
        if queued_at.boot_id == now.boot_id {
            return now.uptime_ms - queued_at.uptime_ms;
        }
        let checkpoint = self
            .checkpoints
            .iter()
            .find(|(last_position, _)| *last_position >= position);
        checkpoint.map_or(0, |(_, checkpoint_ms)| {
            self.elapsed_at(now) - *checkpoint_ms
        })
    }

    fn elapsed_at(&self, now: Moment) -> i64 {
        if self.boot == now.boot_id {
            self.elapsed_ms + (now.uptime_ms - self.uptime)
        } else {
            self.elapsed_ms
        }
    }
}
