//! Rate limiter for per-client events such as log lines.

use std::{
    fmt,
    hash::{BuildHasher, Hash, RandomState},
    time::Duration,
};

use parking_lot::Mutex;
use umbel_core::time::Tick;

/// Number of hash buckets. A collision allows an extra event but never suppresses one.
const BUCKET_COUNT: usize = 4_096;

/// Allows one event per subject and interval, counts the suppressed ones, and limits the total
/// rate.
///
/// A subject typically identifies a client and a cause.
pub(crate) struct EventLimiter {
    buckets: Box<[Mutex<Bucket>]>,
    hasher: RandomState,
    interval: Duration,
    max_per_second: u32,
    budget: Mutex<Budget>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Bucket {
    subject_hash: u64,
    /// Events of the subject are suppressed until this time.
    suppressed_until: Tick,
    suppressed_count: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Budget {
    second: u64,
    used: u32,
}

impl EventLimiter {
    /// Allows one event per subject in `interval`, and `max_per_second` in total.
    pub(crate) fn new(interval: Duration, max_per_second: u32) -> Self {
        Self {
            buckets: (0..BUCKET_COUNT).map(|_| Mutex::default()).collect(),
            hasher: RandomState::new(),
            interval,
            max_per_second,
            budget: Mutex::default(),
        }
    }

    /// If the event is allowed, returns how many of the subject's events were suppressed since the
    /// last one.
    pub(crate) fn allow(&self, subject: impl Hash, now: Tick) -> Option<u64> {
        let subject = self.hasher.hash_one(subject);
        let index = usize::try_from(subject % BUCKET_COUNT as u64).unwrap_or_default();
        let mut bucket = self.buckets.get(index)?.lock();

        let is_same_subject = bucket.subject_hash == subject;
        if is_same_subject && now < bucket.suppressed_until || !self.has_budget(now) {
            if is_same_subject {
                bucket.suppressed_count += 1;
            }
            return None;
        }

        let suppressed = if is_same_subject {
            bucket.suppressed_count
        } else {
            0
        };
        *bucket = Bucket {
            subject_hash: subject,
            suppressed_until: now + self.interval,
            suppressed_count: 0,
        };
        Some(suppressed)
    }

    fn has_budget(&self, now: Tick) -> bool {
        let mut budget = self.budget.lock();
        let second = now.millis() / 1_000;
        if budget.second != second {
            *budget = Budget { second, used: 0 };
        }
        budget.used += 1;
        budget.used <= self.max_per_second
    }
}

impl fmt::Debug for EventLimiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EventLimiter")
            .field("every", &self.interval)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(millis: u64) -> Tick {
        Tick::from_millis(millis)
    }

    #[test]
    fn one_client_does_not_suppress_events_of_another() {
        let limiter = EventLimiter::new(Duration::from_secs(10), 100);
        assert_eq!(limiter.allow(("a", "quota"), at(10)), Some(0));
        assert_eq!(limiter.allow(("a", "quota"), at(11)), None);
        assert_eq!(limiter.allow(("b", "quota"), at(12)), Some(0));
        assert_eq!(limiter.allow(("a", "policy"), at(13)), Some(0));
        assert_eq!(limiter.allow(("a", "quota"), at(9_999)), None);
        assert_eq!(limiter.allow(("a", "quota"), at(10_010)), Some(2));
    }

    #[test]
    fn many_clients_cannot_flood_the_log() {
        let limiter = EventLimiter::new(Duration::from_secs(10), 20);
        let passed = |from: u64| {
            let crowd = (0..1_000_u32).filter(|n| limiter.allow((from, n), at(from)).is_some());
            crowd.count()
        };
        assert_eq!((passed(5_000), passed(6_000)), (20, 20));
    }
}
