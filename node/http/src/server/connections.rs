//! Tracks a listener's connections by caller, so that a full listener can evict one from a caller
//! above its quota.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until},
};

/// A younger connection is never closed. Otherwise, in a storm of connects from one address, no handshake would finish.
const AGE_MIN: Duration = Duration::from_secs(1);

struct Entry {
    caller: Arc<str>,
    since: Instant,
    evicted: Arc<Notify>,
}

/// Open connections, the oldest first.
#[derive(Clone, Default)]
pub(super) struct ConnectionTable(Arc<Mutex<BTreeMap<u64, Entry>>>);

/// One connection. It is in the extensions of each of its requests.
#[derive(Clone)]
pub(crate) struct ConnectionHandle(Arc<Registration>);

struct Registration {
    seats: ConnectionTable,
    number: u64,
    evicted: Arc<Notify>,
}

impl ConnectionTable {
    /// Registers a connection. It counts for `address` until its first request names a caller.
    pub(super) fn add(&self, number: u64, address: &str) -> ConnectionHandle {
        let evicted = Arc::new(Notify::new());
        let entry = Entry {
            caller: address.into(),
            since: Instant::now(),
            evicted: Arc::clone(&evicted),
        };
        self.0.lock().insert(number, entry);
        ConnectionHandle(Arc::new(Registration {
            seats: self.clone(),
            number,
            evicted,
        }))
    }

    /// Closes the oldest connection of a caller that has more than `quota`. Returns whether there was one. If that connection
    /// is too young, this waits: new connections then queue in the kernel instead of being refused.
    pub(super) async fn evict(&self, quota: usize) -> bool {
        let Some((number, since)) = self.oldest_above(quota) else {
            return false;
        };
        if since.elapsed() < AGE_MIN {
            sleep_until(since + AGE_MIN).await;
        }
        // It may have closed meanwhile, or turned out to belong to another caller.
        let victim = self.oldest_above(quota).filter(|(now, _)| *now == number);
        if let Some(entry) = victim.and_then(|_| self.0.lock().remove(&number)) {
            entry.evicted.notify_one();
        }
        true
    }

    fn oldest_above(&self, quota: usize) -> Option<(u64, Instant)> {
        let all = self.0.lock();
        let mut counts = HashMap::<&str, usize>::new();
        for entry in all.values() {
            *counts.entry(&entry.caller).or_default() += 1;
        }
        let is_over = |entry: &Entry| counts.get(&*entry.caller).is_some_and(|n| *n > quota);
        let oldest = all.iter().find(|(_, entry)| is_over(entry));
        oldest.map(|(number, entry)| (*number, entry.since))
    }
}

impl ConnectionHandle {
    /// Counts the connection for this caller from now on.
    pub(crate) fn assign(&self, caller: &Arc<str>) {
        if let Some(entry) = self.0.seats.0.lock().get_mut(&self.0.number) {
            entry.caller = Arc::clone(caller);
        }
    }

    /// Resolves when the connection has to close.
    pub(super) async fn evicted(&self) {
        self.0.evicted.notified().await;
    }

    /// Ends the registration. A request that outlives its connection may still hold a clone.
    pub(super) fn unregister(&self) {
        self.0.seats.0.lock().remove(&self.0.number);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_caller_above_the_quota_loses_a_connection() {
        let seats = ConnectionTable::default();
        let all = [0, 1, 2, 3].map(|number| seats.add(number, "address"));
        all[0].assign(&"anna".into());
        let began = Instant::now();
        assert!(seats.evict(2).await && !seats.evict(2).await);
        assert!(began.elapsed() >= AGE_MIN, "time for a handshake");
        let evicted = all.map(|seat| seat.evicted().now_or_never().is_some());
        assert_eq!(evicted, [false, true, false, false]);
    }
}
