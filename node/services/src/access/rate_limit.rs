//! Per-caller rate limits, so that a runaway client affects only itself.
//!
//! Each caller has a quota per minute that refills evenly (GCRA, which stores one timestamp per
//! caller). Responses report the remainder in the headers of
//! `draft-ietf-httpapi-ratelimit-headers`.

use std::{
    collections::HashMap,
    fmt::Write as _,
    net::{IpAddr, Ipv6Addr},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;
use umbel_core::token_bucket::TokenBucket;

pub const WINDOW: Duration = Duration::from_mins(1);
/// Maximum number of tracked callers. Further callers share one quota.
const CALLERS_MAX: usize = 10_000;

/// Quotas of all callers of one listener.
pub struct RateLimiter {
    window: Duration,
    quota: u32,
    buckets: Mutex<HashMap<Box<str>, TokenBucket<Instant>>>,
}

/// The remainder of a quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemainingQuota {
    pub quota: u32,
    pub remaining_requests: u32,
    /// Time until the quota is fully restored.
    pub full_in: Duration,
}

impl RateLimiter {
    pub fn new(quota: u32) -> Self {
        Self::with_window(WINDOW, quota)
    }

    /// A quota for another period than a minute.
    pub(crate) fn with_window(window: Duration, quota: u32) -> Self {
        Self {
            window,
            quota: quota.max(1),
            buckets: Mutex::default(),
        }
    }

    /// Counts a request. The error includes the retry delay.
    pub fn try_acquire(
        &self,
        caller: &str,
        now: Instant,
    ) -> Result<RemainingQuota, (RemainingQuota, Duration)> {
        let cost = self.window / self.quota;
        let mut buckets = self.buckets.lock();
        if buckets.len() >= CALLERS_MAX && !buckets.contains_key(caller) {
            buckets.retain(|_, bucket| !bucket.is_full(now));
        }
        let caller = if buckets.len() < CALLERS_MAX || buckets.contains_key(caller) {
            caller
        } else {
            ""
        };

        let bucket = buckets
            .entry(caller.into())
            .or_insert_with(|| TokenBucket::full(now));
        let result = bucket.try_take(cost, self.window, now);
        let remaining = self.remaining(bucket.used(now));
        result.map(|()| remaining).map_err(|wait| (remaining, wait))
    }

    /// Returns the retry delay if the quota is exhausted, without counting a request.
    pub fn retry_after(&self, caller: &str, now: Instant) -> Option<Duration> {
        let mut bucket = *self.buckets.lock().get(caller)?;
        bucket
            .try_take(self.window / self.quota, self.window, now)
            .err()
    }

    /// Counts an amount, also beyond the quota. Callers beyond the size of the table are not counted.
    pub fn charge(&self, caller: &str, amount: u32, now: Instant) {
        let cost = self.window.saturating_mul(amount) / self.quota;
        let mut buckets = self.buckets.lock();
        if buckets.len() >= CALLERS_MAX && !buckets.contains_key(caller) {
            buckets.retain(|_, bucket| !bucket.is_full(now));
        }
        if buckets.len() < CALLERS_MAX || buckets.contains_key(caller) {
            let bucket = buckets
                .entry(caller.into())
                .or_insert_with(|| TokenBucket::full(now));
            bucket.charge(cost, now);
        }
    }

    fn remaining(&self, full_in: Duration) -> RemainingQuota {
        let unused_time = self.window.saturating_sub(full_in);
        let remaining_requests =
            unused_time.as_nanos() / (self.window / self.quota).as_nanos().max(1);
        RemainingQuota {
            quota: self.quota,
            remaining_requests: u32::try_from(remaining_requests)
                .unwrap_or(u32::MAX)
                .min(self.quota),
            full_in,
        }
    }
}

/// Returns the rate limit key of an anonymous caller: its IPv4 address or its IPv6 /64 prefix.
pub fn address_key(address: IpAddr) -> String {
    let address = match address.to_canonical() {
        IpAddr::V6(ip) => Ipv6Addr::from(u128::from(ip) >> 64 << 64).into(),
        v4 @ IpAddr::V4(_) => v4,
    };
    let mut name = "from ".to_owned();
    write!(name, "{address}").expect("writing to a String cannot fail");
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_allows_a_burst_and_refills_evenly() {
        let (limiter, now) = (RateLimiter::new(60), Instant::now());
        for remaining in (0..60).rev() {
            assert_eq!(
                limiter
                    .try_acquire("anna", now)
                    .map(|remaining| remaining.remaining_requests),
                Ok(remaining)
            );
        }
        let (remaining, wait) = limiter.try_acquire("anna", now).expect_err("used up");
        assert_eq!(
            (remaining.remaining_requests, wait),
            (0, Duration::from_secs(1))
        );
        assert!(
            limiter.try_acquire("ben", now).is_ok(),
            "quotas are per caller"
        );
        let later = now + Duration::from_secs(10);
        let granted = (0..60).take_while(|_| limiter.try_acquire("anna", later).is_ok());
        assert_eq!(granted.count(), 10);
    }

    #[test]
    fn untracked_callers_share_one_quota() {
        let (rates, now) = (RateLimiter::new(2), Instant::now());
        for n in 0..CALLERS_MAX {
            assert!(rates.try_acquire(&n.to_string(), now).is_ok());
        }
        assert!(rates.try_acquire("one more", now).is_ok());
        assert!(rates.try_acquire("and another", now).is_ok());
        assert!(rates.try_acquire("and a third", now).is_err());
        assert!(
            rates.try_acquire("7", now).is_ok(),
            "a tracked caller keeps its quota"
        );
        assert!(rates.buckets.lock().len() <= CALLERS_MAX + 1);
        assert!(rates.try_acquire("next minute", now + WINDOW * 2).is_ok());
        assert_eq!(rates.buckets.lock().len(), 1, "idle callers are evicted");
    }

    #[test]
    fn ipv6_addresses_are_grouped_by_prefix() {
        let name = |text: &str| address_key(text.parse().expect("an address"));
        assert_eq!(name("2001:db8::1"), name("2001:db8::ffff:2"));
        assert_ne!(name("2001:db8::1"), name("2001:db8:0:1::1"));
        assert_eq!(name("::ffff:192.0.2.1"), "from 192.0.2.1");
    }
}
