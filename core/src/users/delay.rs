//! Login throttling: exponential delays per account and address.
//!
//! The address is part of the key, so that an attacker cannot lock out a user who connects from
//! elsewhere.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr},
    time::Duration,
};

use xxhash_rust::xxh3::xxh3_128;

use crate::time::Tick;

/// Failures without a delay, to allow for typos and for programs that restart with an old password.
const FREE_ATTEMPTS: u32 = 3;
/// The first delay. It doubles with each further failure.
const DELAY_MIN: Duration = Duration::from_millis(500);
/// Few clients wait longer than this for a response.
const DELAY_MAX: Duration = Duration::from_secs(8);
/// The failure count resets after this time without a failure.
const FAILURE_RETENTION: Duration = Duration::from_mins(15);
/// Maximum tracked keys, about 2 MB. Creating each one takes a password hash computation.
const ENTRIES_MAX: usize = 16_384;

/// An account and a client address. IPv6 addresses are grouped by /64.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LoginKey {
    /// A hash, because the submitted name is arbitrary and may have 64 KiB.
    account_hash: u128,
    address: IpAddr,
}

impl LoginKey {
    pub fn new(account: &str, address: IpAddr) -> Self {
        let address = match address.to_canonical() {
            IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() >> 64 << 64)),
            v4 @ IpAddr::V4(_) => v4,
        };
        Self {
            account_hash: xxh3_128(account.as_bytes()),
            address,
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Record {
    failures: u32,
    last_failure_at: Tick,
    blocked_until: Tick,
}

/// Recent login failures.
#[derive(Debug, Default)]
pub struct LoginThrottle(BTreeMap<LoginKey, Record>);

impl LoginThrottle {
    /// Returns the time to wait before the next password is checked.
    pub fn remaining_delay(&self, key: &LoginKey, now: Tick) -> Duration {
        let blocked_until = self.0.get(key).map(|record| record.blocked_until);
        blocked_until.map_or(Duration::ZERO, |blocked_until| blocked_until - now)
    }

    /// Records a wrong password. Returns the time by which to delay the response.
    pub fn record_failure(&mut self, key: LoginKey, now: Tick) -> Duration {
        if self.0.len() >= ENTRIES_MAX && !self.0.contains_key(&key) {
            self.evict(now);
        }

        let record = self.0.entry(key).or_insert(Record {
            failures: 0,
            last_failure_at: now,
            blocked_until: now,
        });
        if now - record.last_failure_at >= FAILURE_RETENTION {
            record.failures = 0;
        }
        record.failures = record.failures.saturating_add(1);

        let delay = delay(record.failures);
        record.last_failure_at = now;
        record.blocked_until = now + delay;
        delay
    }

    /// Clears the failures after a correct password.
    pub fn record_success(&mut self, key: &LoginKey) {
        self.0.remove(key);
    }

    /// Evicts expired entries, or else the least recently used one.
    fn evict(&mut self, now: Tick) {
        self.0
            .retain(|_, record| now - record.last_failure_at < FAILURE_RETENTION);
        if self.0.len() < ENTRIES_MAX {
            return;
        }
        let oldest = self
            .0
            .iter()
            .min_by_key(|(_, record)| record.last_failure_at);
        if let Some(oldest) = oldest.map(|(key, _)| *key) {
            self.0.remove(&oldest);
        }
    }
}

fn delay(failures: u32) -> Duration {
    match failures.checked_sub(FREE_ATTEMPTS + 1) {
        None => Duration::ZERO,
        Some(doublings) => DELAY_MIN
            .saturating_mul(2_u32.saturating_pow(doublings))
            .min(DELAY_MAX),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const NOW: Tick = Tick::from_millis(1_000);

    fn login_key(account: &str, last: u8) -> LoginKey {
        LoginKey::new(account, Ipv4Addr::new(10, 0, 0, last).into())
    }

    #[test]
    fn delays_double_up_to_the_maximum() {
        let mut throttle = LoginThrottle::default();
        let delays_ms: Vec<_> = (0..10)
            .map(|_| {
                throttle
                    .record_failure(login_key("app", 1), NOW)
                    .as_millis()
            })
            .collect();
        let expected = [0, 0, 0, 500, 1000, 2000, 4000, 8000, 8000, 8000];
        assert_eq!(delays_ms, expected);
        assert_eq!(
            throttle.remaining_delay(&login_key("app", 1), NOW),
            DELAY_MAX
        );
        assert_eq!(
            throttle.remaining_delay(&login_key("app", 2), NOW),
            Duration::ZERO
        );
        assert_eq!(
            throttle.remaining_delay(&login_key("other", 1), NOW),
            Duration::ZERO
        );
        let later = NOW + DELAY_MAX;
        assert_eq!(
            throttle.remaining_delay(&login_key("app", 1), later),
            Duration::ZERO
        );
        throttle.record_success(&login_key("app", 1));
        assert_eq!(
            throttle.record_failure(login_key("app", 1), later),
            Duration::ZERO
        );
    }

    #[test]
    fn failures_expire_and_memory_is_bounded() {
        let (mut delays, mut now) = (LoginThrottle::default(), NOW);
        for n in 0..=ENTRIES_MAX {
            for _ in 0..=FREE_ATTEMPTS {
                delays.record_failure(login_key(&n.to_string(), 1), now);
            }
            now = now + Duration::from_millis(1);
        }
        assert_eq!(delays.0.len(), ENTRIES_MAX);
        assert!(!delays.0.contains_key(&login_key("0", 1)));
        now = now + FAILURE_RETENTION;
        assert_eq!(
            delays.record_failure(login_key("5", 1), now),
            Duration::ZERO
        );
        delays.record_failure(login_key("new", 1), now);
        assert!(delays.0.len() <= 2);
    }

    #[test]
    fn an_ipv6_prefix_counts_as_one_address() {
        let at = |address: &str| LoginKey::new("app", address.parse().unwrap());
        assert_eq!(at("2001:db8::1"), at("2001:db8::ffff:1"));
        assert_ne!(at("2001:db8::1"), at("2001:db8:0:1::1"));
        assert_eq!(at("::ffff:10.0.0.1"), login_key("app", 1));
    }
}
