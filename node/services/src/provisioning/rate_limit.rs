//! Per-certificate rate limit, which slows down the abuse of a stolen bootstrap certificate.

use std::{collections::BTreeMap, sync::Arc};

use umbel_core::time::Timestamp;

/// Certificates tracked per minute. Further ones share one counter.
const TRACKED_MAX: usize = 10_000;
const MINUTE: u64 = 60_000;

/// Fixed-window request counters, by certificate.
#[derive(Debug, Default)]
pub(super) struct RateLimiter {
    minute: u64,
    counts: BTreeMap<Arc<str>, u64>,
}

impl RateLimiter {
    /// Counts a request. Returns `false` above `per_minute_limit` requests per minute.
    pub(super) fn try_acquire(
        &mut self,
        principal: &Arc<str>,
        per_minute_limit: u64,
        now: Timestamp,
    ) -> bool {
        let minute = now.millis() / MINUTE;
        if self.minute != minute {
            self.minute = minute;
            self.counts.clear();
        }

        let is_known = self.counts.contains_key(principal);
        let key = if is_known || self.counts.len() < TRACKED_MAX {
            Arc::clone(principal)
        } else {
            Arc::from("")
        };
        let count = self.counts.entry(key).or_default();
        *count += 1;
        *count <= per_minute_limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limit_is_per_certificate_and_minute() {
        let (mut limiter, first, second) =
            (RateLimiter::default(), Arc::from("one"), Arc::from("other"));
        let at = Timestamp::from_millis;
        let results: Vec<_> = (0..4)
            .map(|_| limiter.try_acquire(&first, 3, at(0)))
            .collect();
        assert_eq!(results, [true, true, true, false]);
        assert!(limiter.try_acquire(&second, 3, at(MINUTE - 1)));
        assert!(limiter.try_acquire(&first, 3, at(MINUTE)));
    }
}
