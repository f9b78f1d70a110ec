//! Rate limits: how much one caller may ask, so that a program gone wild harms nobody but itself.
//!
//! Each has a quota for a minute, and gets it back evenly (GCRA: one time for each caller is all that is kept). Answers say
//! what is left in the fields of `draft-ietf-httpapi-ratelimit-headers`.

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
/// Callers that are told apart. Who comes when there are more shares one quota with others like that.
const CALLERS_MAX: usize = 10_000;

/// Quotas of all callers of one listener.
pub struct Rates {
    window: Duration,
    quota: u32,
    buckets: Mutex<HashMap<Box<str>, TokenBucket<Instant>>>,
}

/// What is left of a quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Left {
    pub quota: u32,
    pub requests: u32,
    /// Until the whole quota is there again.
    pub full_in: Duration,
}

impl Rates {
    pub fn new(quota: u32) -> Self {
        Self::per(WINDOW, quota)
    }

    /// A quota for another period than a minute.
    pub(crate) fn per(window: Duration, quota: u32) -> Self {
        Self {
            window,
            quota: quota.max(1),
            buckets: Mutex::default(),
        }
    }

    /// Counts a request; an error tells how long to wait for the next one.
    pub fn take(&self, caller: &str, now: Instant) -> Result<Left, (Left, Duration)> {
        let each = self.window / self.quota;
        let mut all = self.buckets.lock();
        if all.len() >= CALLERS_MAX && !all.contains_key(caller) {
            all.retain(|_, bucket| !bucket.is_full(now));
        }
        let caller = if all.len() < CALLERS_MAX || all.contains_key(caller) {
            caller
        } else {
            ""
        };
        let bucket = all
            .entry(caller.into())
            .or_insert_with(|| TokenBucket::full(now));
        let taken = bucket.try_take(each, self.window, now);
        let left = self.left(bucket.used(now));
        taken.map(|()| left).map_err(|wait| (left, wait))
    }

    /// How long a caller has to wait whose quota is used up. Nothing is counted.
    pub fn wait(&self, caller: &str, now: Instant) -> Option<Duration> {
        let mut copy = *self.buckets.lock().get(caller)?;
        copy.try_take(self.window / self.quota, self.window, now)
            .err()
    }

    /// Counts an amount, also beyond the quota. Callers beyond the size of the table are not counted.
    pub fn charge(&self, caller: &str, amount: u32, now: Instant) {
        let cost = self.window.saturating_mul(amount) / self.quota;
        let mut all = self.buckets.lock();
        if all.len() >= CALLERS_MAX && !all.contains_key(caller) {
            all.retain(|_, bucket| !bucket.is_full(now));
        }
        if all.len() < CALLERS_MAX || all.contains_key(caller) {
            let bucket = all
                .entry(caller.into())
                .or_insert_with(|| TokenBucket::full(now));
            bucket.charge(cost, now);
        }
    }

    fn left(&self, full_in: Duration) -> Left {
        let free = self.window.saturating_sub(full_in);
        let requests = free.as_nanos() / (self.window / self.quota).as_nanos().max(1);
        Left {
            quota: self.quota,
            requests: u32::try_from(requests).unwrap_or(u32::MAX).min(self.quota),
            full_in,
        }
    }
}

/// Whoever does not say who they are is known by where they come from; whoever has IPv6 has a whole /64.
pub fn of_address(address: IpAddr) -> String {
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
    fn a_quota_is_used_up_at_once_and_comes_back_evenly() {
        let (rates, now) = (Rates::new(60), Instant::now());
        for left in (0..60).rev() {
            assert_eq!(rates.take("anna", now).map(|left| left.requests), Ok(left));
        }
        let (left, wait) = rates.take("anna", now).expect_err("used up");
        assert_eq!((left.requests, wait), (0, Duration::from_secs(1)));
        assert!(
            rates.take("ben", now).is_ok(),
            "each has a quota of their own"
        );
        let later = now + Duration::from_secs(10);
        let taken = (0..60).take_while(|_| rates.take("anna", later).is_ok());
        assert_eq!(taken.count(), 10);
    }

    #[test]
    fn callers_beyond_number_share_a_quota_and_no_more_memory() {
        let (rates, now) = (Rates::new(2), Instant::now());
        for n in 0..CALLERS_MAX {
            assert!(rates.take(&n.to_string(), now).is_ok());
        }
        assert!(rates.take("one more", now).is_ok());
        assert!(rates.take("and another", now).is_ok());
        assert!(rates.take("and a third", now).is_err());
        assert!(rates.take("7", now).is_ok(), "who was there keeps its own");
        assert!(rates.buckets.lock().len() <= CALLERS_MAX + 1);
        assert!(rates.take("next minute", now + WINDOW * 2).is_ok());
        assert_eq!(rates.buckets.lock().len(), 1, "who is gone is forgotten");
    }

    #[test]
    fn an_address_of_version_6_counts_with_its_neighbours() {
        let name = |text: &str| of_address(text.parse().expect("an address"));
        assert_eq!(name("2001:db8::1"), name("2001:db8::ffff:2"));
        assert_ne!(name("2001:db8::1"), name("2001:db8:0:1::1"));
        assert_eq!(name("::ffff:192.0.2.1"), "from 192.0.2.1");
    }
}
