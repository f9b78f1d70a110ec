//! Local health multiplier, after Lifeguard (Dadgar, Phillips and Currey, 2018). A node whose own
//! timers are late waits longer before it declares a silent peer dead.
//!
//! Declaring a peer dead causes work: reloading shards, reconciling connections and marking devices
//! offline. Under overload, that work causes the next false positive, and the cluster never
//! recovers. Only silence timeouts are extended. Leases are unaffected, and a link reset still
//! counts immediately.

use std::time::Duration;

use parking_lot::Mutex;

use crate::clock::BootInstant;

/// A timer delay above this counts as a stall. Equals the default heartbeat interval.
pub(crate) const STALL_THRESHOLD: Duration = Duration::from_millis(150);
/// Decay time of one stall.
const STALL_DECAY: Duration = Duration::from_secs(10);
/// By default a silent owner is then replaced after 11 seconds, and a silent gateway is gone after 25.
pub(crate) const MULTIPLIER_MAX: u32 = 6;

/// A leaky bucket of recent stalls.
#[derive(Debug, Default)]
pub struct LocalHealth {
    /// Time at which the bucket is empty.
    clear_at: Mutex<BootInstant>,
}

impl LocalHealth {
    /// Records a late timer.
    pub(crate) fn record_stall(&self, now: BootInstant) {
        let mut clear_at = self.clear_at.lock();
        let clear_at_max = now.plus(STALL_DECAY * MULTIPLIER_MAX);
        *clear_at = now.max(*clear_at).plus(STALL_DECAY).min(clear_at_max);
    }

    /// Returns the factor for silence timeouts. A single stall, such as a paused process, leaves it
    /// at 1.
    pub(crate) fn multiplier(&self, now: BootInstant) -> u32 {
        let remaining = self.clear_at.lock().since(now);
        let stalls = remaining.as_nanos().div_ceil(STALL_DECAY.as_nanos());
        u32::try_from(stalls)
            .unwrap_or(u32::MAX)
            .clamp(1, MULTIPLIER_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> BootInstant {
        BootInstant::default().plus(Duration::from_secs(seconds))
    }

    #[test]
    fn stalls_that_are_far_apart_change_nothing() {
        let health = LocalHealth::default();
        for second in (100..200).step_by(10) {
            health.record_stall(at(second));
            assert_eq!(health.multiplier(at(second)), 1);
        }
    }

    #[test]
    fn stalls_add_up_to_a_bound_and_are_forgotten_within_a_minute() {
        let health = LocalHealth::default();
        let after_each = (0..100).map(|_| {
            health.record_stall(at(100));
            health.multiplier(at(100))
        });
        let after_each: Vec<u32> = after_each.collect();
        assert_eq!(after_each[..7], [1, 2, 3, 4, 5, 6, 6]);
        let later = [110, 149, 150].map(|second| health.multiplier(at(second)));
        assert_eq!(later, [5, 2, 1]);
    }
}
