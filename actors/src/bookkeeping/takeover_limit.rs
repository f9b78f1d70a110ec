//! Rate limit for session takeovers (F24).
//!
//! Two programs with the same client ID disconnect each other and reconnect immediately, as fast as
//! the log can commit. The broker limits takeovers within a node, and the shard owner limits those
//! between nodes.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use umbel_core::{ids::ClientId, time::Tick, token_bucket::TokenBucket};

/// Burst size, refilled at one per second. A client on a bad network causes a few takeovers in a
/// row.
const BURST: u32 = 20;
/// Maximum tracked clients. Idle entries are evicted first. If none are idle, further clients are
/// not limited.
const CLIENTS_MAX: usize = 4_096;

const INTERVAL: Duration = Duration::from_secs(1);

/// Per-client leaky bucket for takeovers.
#[derive(Debug, Default)]
pub struct TakeoverLimiter(Mutex<BTreeMap<ClientId, TokenBucket<Tick>>>);

impl TakeoverLimiter {
    /// Counts a takeover. Returns `false` if it exceeds the limit.
    pub fn admit(&self, client: &ClientId, now: Tick) -> bool {
        let mut buckets = self.0.lock();
        if buckets.len() >= CLIENTS_MAX && !buckets.contains_key(client) {
            buckets.retain(|_, bucket| !bucket.is_full(now));
            if buckets.len() >= CLIENTS_MAX {
                return true;
            }
        }
        let bucket = buckets
            .entry(client.clone())
            .or_insert_with(|| TokenBucket::full(now));
        bucket.try_take(INTERVAL, INTERVAL * BURST, now).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn takeovers_are_limited_per_client() {
        let (noisy, calm) = (ClientId::parse("noisy"), ClientId::parse("calm"));
        let (noisy, calm) = (noisy.expect("an id"), calm.expect("an id"));
        let limit = TakeoverLimiter::default();
        let at = Tick::from_millis;
        assert!((0..u64::from(BURST)).all(|n| limit.admit(&noisy, at(n))));
        assert!(!limit.admit(&noisy, at(900)));
        assert!(limit.admit(&calm, at(900)));
        assert!(limit.admit(&noisy, at(1_000)), "one a second");
        assert!(!limit.admit(&noisy, at(1_999)));
        assert!((0..u64::from(BURST)).all(|n| limit.admit(&noisy, at(60_000 + n))));
    }

    #[test]
    fn tracked_clients_are_bounded() {
        let limit = TakeoverLimiter::default();
        for number in 0..CLIENTS_MAX * 2 {
            let client = ClientId::parse(&format!("c{number}")).expect("an id");
            assert!(limit.admit(&client, Tick::from_millis(number as u64)));
        }
        assert!(limit.0.lock().len() <= CLIENTS_MAX);
    }
}
