//! Delays for wrong passwords: each wrong one makes the next guess for the same account from the same address wait longer.
//!
//! The address is part of the key, so that nobody locks an account for its owner, who comes from elsewhere.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr},
    time::Duration,
};

use xxhash_rust::xxh3::xxh3_128;

use crate::time::Tick;

/// Wrong passwords that cost nothing: people mistype, and a program is restarted with the old one.
const FREE: u32 = 3;
/// The wait after the first wrong password that costs something; it doubles with each …
const DELAY_MIN: Duration = Duration::from_millis(500);
/// … up to this. Few clients wait longer for an answer.
const DELAY_MAX: Duration = Duration::from_secs(8);
/// Wrong passwords are forgotten after this time without another.
const FORGET_AFTER: Duration = Duration::from_mins(15);
/// Accounts and addresses that are remembered, about 2 MB. Each costs a guesser the computation of a hash.
const ENTRIES_MAX: usize = 16_384;

/// An account at an address; of IPv6 the network of one customer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Guesser {
    /// A name may have 64 KiB, and be nobody's.
    account: u128,
    address: IpAddr,
}

impl Guesser {
    /// Somebody at an address who claims an account.
    pub fn new(account: &str, address: IpAddr) -> Self {
        let address = match address.to_canonical() {
            IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() >> 64 << 64)),
            v4 @ IpAddr::V4(_) => v4,
        };
        Self {
            account: xxh3_128(account.as_bytes()),
            address,
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Record {
    wrong: u32,
    last: Tick,
    until: Tick,
}

/// Who guessed wrong lately.
#[derive(Debug, Default)]
pub struct Delays(BTreeMap<Guesser, Record>);

impl Delays {
    /// How long this one has to wait before a password is looked at; zero: not at all.
    pub fn left(&self, guesser: &Guesser, now: Tick) -> Duration {
        let until = self.0.get(guesser).map(|record| record.until);
        until.map_or(Duration::ZERO, |until| until - now)
    }

    /// Notes a wrong password. The answer is to be held back for what this returns.
    pub fn wrong(&mut self, guesser: Guesser, now: Tick) -> Duration {
        if self.0.len() >= ENTRIES_MAX && !self.0.contains_key(&guesser) {
            self.forget(now);
        }
        let record = self.0.entry(guesser).or_insert(Record {
            wrong: 0,
            last: now,
            until: now,
        });
        if now - record.last >= FORGET_AFTER {
            record.wrong = 0;
        }
        record.wrong = record.wrong.saturating_add(1);
        let delay = delay(record.wrong);
        record.last = now;
        record.until = now + delay;
        delay
    }

    /// Forgets what was wrong before a right password.
    pub fn right(&mut self, guesser: &Guesser) {
        self.0.remove(guesser);
    }

    /// Makes room: those whose time is over, and if there are none, the one that was quiet for longest.
    fn forget(&mut self, now: Tick) {
        self.0.retain(|_, record| now - record.last < FORGET_AFTER);
        if self.0.len() < ENTRIES_MAX {
            return;
        }
        let oldest = self.0.iter().min_by_key(|(_, record)| record.last);
        if let Some(oldest) = oldest.map(|(guesser, _)| *guesser) {
            self.0.remove(&oldest);
        }
    }
}

fn delay(wrong: u32) -> Duration {
    match wrong.checked_sub(FREE + 1) {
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

    fn guesser(account: &str, last: u8) -> Guesser {
        Guesser::new(account, Ipv4Addr::new(10, 0, 0, last).into())
    }

    #[test]
    fn guesses_wait_longer_and_longer_but_never_for_ever() {
        let mut delays = Delays::default();
        let waits: Vec<_> = (0..10)
            .map(|_| delays.wrong(guesser("app", 1), NOW).as_millis())
            .collect();
        let expected = [0, 0, 0, 500, 1000, 2000, 4000, 8000, 8000, 8000];
        assert_eq!(waits, expected);
        assert_eq!(delays.left(&guesser("app", 1), NOW), DELAY_MAX);
        assert_eq!(delays.left(&guesser("app", 2), NOW), Duration::ZERO);
        assert_eq!(delays.left(&guesser("other", 1), NOW), Duration::ZERO);
        let later = NOW + DELAY_MAX;
        assert_eq!(delays.left(&guesser("app", 1), later), Duration::ZERO);
        delays.right(&guesser("app", 1));
        assert_eq!(delays.wrong(guesser("app", 1), later), Duration::ZERO);
    }

    #[test]
    fn wrong_passwords_are_forgotten_and_never_fill_the_memory() {
        let (mut delays, mut now) = (Delays::default(), NOW);
        for n in 0..=ENTRIES_MAX {
            for _ in 0..=FREE {
                delays.wrong(guesser(&n.to_string(), 1), now);
            }
            now = now + Duration::from_millis(1);
        }
        assert_eq!(delays.0.len(), ENTRIES_MAX);
        assert!(!delays.0.contains_key(&guesser("0", 1)));
        now = now + FORGET_AFTER;
        assert_eq!(delays.wrong(guesser("5", 1), now), Duration::ZERO);
        delays.wrong(guesser("new", 1), now);
        assert!(delays.0.len() <= 2);
    }

    #[test]
    fn a_network_of_one_customer_is_one_guesser() {
        let at = |address: &str| Guesser::new("app", address.parse().unwrap());
        assert_eq!(at("2001:db8::1"), at("2001:db8::ffff:1"));
        assert_ne!(at("2001:db8::1"), at("2001:db8:0:1::1"));
        assert_eq!(at("::ffff:10.0.0.1"), guesser("app", 1));
    }
}
