//! A token bucket rate limiter, stored as one point in time (the generic cell rate algorithm).

use std::{
    ops::{Add, Sub},
    time::Duration,
};

/// A bucket whose tokens are measured in the time that they take to refill: at 2 requests per
/// second with a burst of 10, a request costs 500 ms and the capacity is 5 s.
///
/// `T` is a point in time of any monotonic clock.
#[derive(Clone, Copy, Debug)]
pub struct TokenBucket<T> {
    full_at: T,
}

impl<T: Copy + Ord + Add<Duration, Output = T> + Sub<Output = Duration>> TokenBucket<T> {
    pub const fn full(now: T) -> Self {
        Self { full_at: now }
    }

    /// Returns the time until the bucket is full.
    pub fn used(&self, now: T) -> Duration {
        self.full_at.max(now) - now
    }

    pub fn is_full(&self, now: T) -> bool {
        self.full_at <= now
    }

    /// Takes `cost`, or fails with the time until it is available.
    pub fn try_take(&mut self, cost: Duration, capacity: Duration, now: T) -> Result<(), Duration> {
        let wait = (self.used(now) + cost).saturating_sub(capacity);
        if !wait.is_zero() {
            return Err(wait);
        }
        self.charge(cost, now);
        Ok(())
    }

    /// Takes `cost`, even if that overdraws the bucket.
    pub fn charge(&mut self, cost: Duration, now: T) {
        self.full_at = self.full_at.max(now) + cost;
    }

    /// Cancels any debt beyond `capacity`, for use after the rate has changed.
    pub fn cancel_overdraft(&mut self, capacity: Duration, now: T) {
        self.full_at = self.full_at.min(now + capacity);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn an_idle_bucket_allows_one_burst_and_then_the_rate() {
        let mut bucket = TokenBucket::full(Duration::ZERO);
        let mut take = |second| bucket.try_take(SECOND, SECOND * 2, SECOND * second);
        let results = [take(60), take(60), take(60), take(61), take(61)];
        assert_eq!(results, [Ok(()), Ok(()), Err(SECOND), Ok(()), Err(SECOND)]);
    }

    #[test]
    fn an_overdraft_delays_the_next_request_until_it_is_canceled() {
        let mut bucket = TokenBucket::full(SECOND);
        bucket.charge(SECOND * 10, SECOND);
        assert_eq!(bucket.try_take(SECOND, SECOND * 2, SECOND), Err(SECOND * 9));
        bucket.cancel_overdraft(SECOND * 2, SECOND);
        assert_eq!(bucket.try_take(SECOND, SECOND * 2, SECOND), Err(SECOND));
    }
}
