//! Rate limiting of device releases.

use std::time::Duration;

use super::execution_status::{Counts, Status};
use crate::{time::Tick, token_bucket::TokenBucket};

/// A release rate in devices per minute.
#[derive(Clone, Copy, Debug)]
pub struct Rate {
    /// The maximum rate.
    pub per_minute: u32,
    /// An optional ramp-up to the maximum.
    pub growth: Option<Growth>,
}

/// A rate that rises exponentially.
#[derive(Clone, Copy, Debug)]
pub struct Growth {
    /// The initial rate.
    pub start_per_minute: u32,
    /// The multiplier per step.
    pub factor: f64,
    /// The number of devices per step.
    pub devices_per_step: u64,
    /// Count succeeded devices instead of released ones.
    pub counts_successes: bool,
}

impl Default for Rate {
    /// 100 per second, about 1% of a small cluster's write capacity.
    fn default() -> Self {
        Self {
            per_minute: 6_000,
            growth: None,
        }
    }
}

impl Rate {
    /// Returns the current rate in devices per minute.
    pub fn current_per_minute(&self, counts: &Counts) -> f64 {
        let max = f64::from(self.per_minute);
        let Some(growth) = self.growth else {
            return max;
        };
        let device_count = if growth.counts_successes {
            counts.get(Status::Succeeded)
        } else {
            counts.released()
        };
        let steps =
            i32::try_from(device_count / growth.devices_per_step.max(1)).unwrap_or(i32::MAX);
        max.min(f64::from(growth.start_per_minute) * growth.factor.powi(steps))
    }
}

/// Limits releases to a rate. The burst is one second's worth, so a rollout does not catch up
/// after a pause.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReleaseLimiter(Option<TokenBucket<Duration>>);

impl ReleaseLimiter {
    /// Returns how many of the `requested` devices may be released now.
    pub fn take(&mut self, requested: u32, per_minute: f64, now: Tick) -> u32 {
        const BURST: Duration = Duration::from_secs(1);
        // A tick has whole milliseconds, and a device may cost less.
        let now = now - Tick::default();
        let cost = Duration::from_mins(1).div_f64(per_minute.max(1.0));
        // The extra token keeps the fraction that a call leaves, or slow rates would be slower.
        let capacity = BURST + cost;

        let bucket = self.0.get_or_insert_with(|| {
            let mut bucket = TokenBucket::full(now);
            bucket.charge(cost.min(BURST), now);
            bucket
        });
        bucket.cancel_overdraft(capacity, now);

        (0..requested)
            .find(|_| bucket.try_take(cost, capacity, now).is_err())
            .unwrap_or(requested)
    }
}
