//! Local health, after Lifeguard (Dadgar, Phillips and Currey, 2018): a node that is late for its own timers waits longer
//! before it takes the silence of another for its death.
//!
//! What follows a verdict is work: a shard is read anew, connections are compared, devices are called lost. If the silence
//! came from overload, that work brings the next verdict, and the cluster never recovers. Nothing here touches a lease, and a
//! link that is reset counts at once, as ever: only conclusions from silence wait.

use std::time::Duration;

use parking_lot::Mutex;

use crate::clock::Moment;

/// A timer that is later says that this node stood still: a heartbeat of the default settings.
pub(crate) const STALL: Duration = Duration::from_millis(150);
/// One stall is forgotten in this time.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(10);
/// By default a silent owner is then replaced after 11 seconds, and a silent gateway is gone after 25.
pub(crate) const MULTIPLIER_MAX: u32 = 6;

/// How often this node stood still lately: a leaky bucket.
#[derive(Debug, Default)]
pub struct LocalHealth {
    /// When all stalls so far are forgotten.
    clear_at: Mutex<Moment>,
}

impl LocalHealth {
    /// This node was late for a timer.
    pub(crate) fn stalled(&self, now: Moment) {
        let mut clear_at = self.clear_at.lock();
        let latest = now.plus(FORGOTTEN_AFTER * MULTIPLIER_MAX);
        *clear_at = now.max(*clear_at).plus(FORGOTTEN_AFTER).min(latest);
    }

    /// By how much times of silence are stretched. A single stall, such as a process that was stopped, leaves it at 1.
    pub(crate) fn multiplier(&self, now: Moment) -> u32 {
        let left = self.clear_at.lock().since(now);
        let stalls = left.as_nanos().div_ceil(FORGOTTEN_AFTER.as_nanos());
        u32::try_from(stalls)
            .unwrap_or(u32::MAX)
            .clamp(1, MULTIPLIER_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Moment {
        Moment::default().plus(Duration::from_secs(seconds))
    }

    #[test]
    fn stalls_that_are_far_apart_change_nothing() {
        let health = LocalHealth::default();
        for second in (100..200).step_by(10) {
            health.stalled(at(second));
            assert_eq!(health.multiplier(at(second)), 1);
        }
    }

    #[test]
    fn stalls_add_up_to_a_bound_and_are_forgotten_within_a_minute() {
        let health = LocalHealth::default();
        let after_each = (0..100).map(|_| {
            health.stalled(at(100));
            health.multiplier(at(100))
        });
        let after_each: Vec<u32> = after_each.collect();
        assert_eq!(after_each[..7], [1, 2, 3, 4, 5, 6, 6]);
        let later = [110, 149, 150].map(|second| health.multiplier(at(second)));
        assert_eq!(later, [5, 2, 1]);
    }
}
