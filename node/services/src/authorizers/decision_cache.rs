//! The recent decisions of all authorizers of a node.

use std::collections::{BTreeMap, BTreeSet};

use tokio::time::Instant;

use super::Outcome;

pub(super) const CACHE_BYTES: &str = "umbel_authorizer_cache_bytes";
pub(super) const CACHE_EVICTIONS: &str = "umbel_authorizer_cache_evictions_total";
const BYTES_MAX: usize = 8 << 20;
/// Charged for an entry's place in both indexes, and for the text of a rejection.
const ENTRY_BYTES: usize = 384;

/// The SHA-256 hash of the authorizer's name, its revision and the request.
pub(super) type RequestHash = [u8; 32];

#[derive(Default)]
pub(super) struct DecisionCache {
    entries: BTreeMap<RequestHash, (Instant, Outcome)>,
    by_expiry: BTreeSet<(Instant, RequestHash)>,
    bytes: usize,
}

fn entry_bytes(outcome: &Outcome) -> usize {
    ENTRY_BYTES + outcome.as_ref().map_or(0, |decision| decision.bytes())
}

impl DecisionCache {
    pub(super) fn get(&self, request_hash: &RequestHash) -> Option<Outcome> {
        let (expires_at, outcome) = self.entries.get(request_hash)?;
        (Instant::now() < *expires_at).then(|| outcome.clone())
    }

    pub(super) fn insert(
        &mut self,
        request_hash: RequestHash,
        outcome: Outcome,
        expires_at: Instant,
    ) {
        self.remove(&request_hash);
        self.bytes += entry_bytes(&outcome);
        self.by_expiry.insert((expires_at, request_hash));
        self.entries.insert(request_hash, (expires_at, outcome));
        self.prune();
    }

    /// Frees expired entries. A full cache also evicts those that expire next, so rejections go first.
    pub(super) fn prune(&mut self) {
        let now = Instant::now();
        while let Some(&(expires_at, request_hash)) = self.by_expiry.first()
            && (expires_at <= now || self.bytes > BYTES_MAX)
        {
            if expires_at > now {
                metrics::counter!(CACHE_EVICTIONS).increment(1);
            }
            self.remove(&request_hash);
        }
        metrics::gauge!(CACHE_BYTES).set(u32::try_from(self.bytes).unwrap_or(u32::MAX));
    }

    fn remove(&mut self, request_hash: &RequestHash) {
        if let Some((expires_at, outcome)) = self.entries.remove(request_hash) {
            self.by_expiry.remove(&(expires_at, *request_hash));
            self.bytes -= entry_bytes(&outcome);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use serde_json::json;
    use umbel_core::authorizers::Decision;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_cache_is_bounded_in_bytes_and_frees_expired_decisions() {
        let claims = json!({"sub": "ada", "acl": {"pub": ["a".repeat(BYTES_MAX / 100)]}});
        let decision = Arc::new(Decision::from_claims(&claims).unwrap());
        let mut cache = DecisionCache::default();
        cache.insert([0; 32], Ok(Arc::clone(&decision)), Instant::now());
        assert_eq!(Arc::strong_count(&decision), 1);

        for seconds in (1..=200_u8).chain([200]) {
            let expires_at = Instant::now() + Duration::from_secs(seconds.into());
            cache.insert([seconds; 32], Ok(Arc::clone(&decision)), expires_at);
        }
        assert_eq!(cache.entries.len(), 99);
        assert!(cache.get(&[1; 32]).is_none() && cache.get(&[200; 32]).is_some());

        tokio::time::advance(Duration::from_secs(200)).await;
        assert!(cache.get(&[200; 32]).is_none());
        cache.prune();
        assert_eq!((cache.bytes, Arc::strong_count(&decision)), (0, 1));
    }
}
