//! Tracks a listener's connections by caller, so that a full listener can evict one from a caller
//! above its quota, or close an idle one.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, OwnedSemaphorePermit},
    time::{Instant, sleep_until},
};

use super::read_allowance::ReadAllowance;

/// A younger connection is never closed. Otherwise, in a storm of connects from one address, no handshake would finish.
const AGE_MIN: Duration = Duration::from_secs(1);

/// A full listener closes a connection that has not sent a whole request head in this time (slowloris).
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

struct Entry {
    has_request: bool,
    caller: Arc<str>,
    /// The caller may keep all connections of the listener.
    is_trusted: bool,
    opened_at: Instant,
    /// When the last response began. `None` before that, and while a handler runs or streams.
    idle_since: Option<Instant>,
    signals: Arc<Signals>,
}

#[derive(Default)]
struct Signals {
    evicted: Notify,
    retired: Notify,
}

/// Open connections, the oldest first.
#[derive(Clone, Default)]
pub(super) struct ConnectionTable(Arc<Mutex<BTreeMap<u64, Entry>>>);

/// One connection. It is in the extensions of each of its requests.
#[derive(Clone)]
pub(crate) struct ConnectionHandle(Arc<Registration>);

struct Registration {
    table: ConnectionTable,
    read_allowance: ReadAllowance,
    connection_id: u64,
    signals: Arc<Signals>,
    /// A slot of the listener, or the descriptor of an event stream.
    slot: Mutex<Option<OwnedSemaphorePermit>>,
}

impl ConnectionTable {
    /// Registers a connection. It counts for `address` until its first request names a caller.
    pub(super) fn add(&self, connection_id: u64, address: &str) -> ConnectionHandle {
        let signals = Arc::default();
        let entry = Entry {
            caller: address.into(),
            is_trusted: false,
            opened_at: Instant::now(),
            has_request: false,
            idle_since: None,
            signals: Arc::clone(&signals),
        };
        self.0.lock().insert(connection_id, entry);

        ConnectionHandle(Arc::new(Registration {
            table: self.clone(),
            read_allowance: ReadAllowance::default(),
            slot: Mutex::default(),
            connection_id,
            signals,
        }))
    }

    /// Closes the oldest connection of a caller that has more than `quota`. Returns whether there was one. If that connection
    /// is too young, this waits: new connections then queue in the kernel instead of being refused.
    pub(super) async fn evict(&self, quota: usize) -> bool {
        let Some((connection_id, opened_at)) = self.oldest_over_quota(quota) else {
            return false;
        };
        if opened_at.elapsed() < AGE_MIN {
            sleep_until(opened_at + AGE_MIN).await;
        }

        // It may have closed meanwhile, or turned out to belong to another caller.
        let victim = self
            .oldest_over_quota(quota)
            .filter(|(oldest, _)| *oldest == connection_id);
        if let Some(entry) = victim.and_then(|_| self.0.lock().remove(&connection_id)) {
            entry.signals.evicted.notify_one();
        }
        true
    }

    /// Ends keep-alive on the connection that has been idle the longest. Returns whether there was one. Waits like
    /// [`Self::evict`], because a client that has just got a response is likely to send its next request.
    pub(super) async fn retire_idle(&self) -> bool {
        let Some((idle_since, connection_id)) = self.longest_idle() else {
            return false;
        };
        if idle_since.elapsed() < AGE_MIN {
            sleep_until(idle_since + AGE_MIN).await;
        }
        if let Some(entry) = self.0.lock().get_mut(&connection_id) {
            entry.idle_since = None;
            entry.signals.retired.notify_one();
        }
        true
    }

    /// Closes the oldest connection whose first request is overdue. Returns whether there was one.
    pub(super) fn evict_stalled(&self) -> bool {
        let now = Instant::now();
        let is_stalled = |_: &u64, entry: &mut Entry| {
            !entry.has_request && now - entry.opened_at >= FIRST_REQUEST_TIMEOUT
        };
        let stalled = self.0.lock().extract_if(.., is_stalled).next();
        stalled
            .inspect(|(_, entry)| entry.signals.evicted.notify_one())
            .is_some()
    }

    fn longest_idle(&self) -> Option<(Instant, u64)> {
        let entries = self.0.lock();
        entries
            .iter()
            .filter_map(|(connection_id, entry)| Some((entry.idle_since?, *connection_id)))
            .min()
    }

    fn oldest_over_quota(&self, quota: usize) -> Option<(u64, Instant)> {
        let entries = self.0.lock();
        let mut counts = HashMap::<&str, usize>::new();
        for entry in entries.values() {
            *counts.entry(&entry.caller).or_default() += 1;
        }
        let is_over_quota = |entry: &Entry| counts.get(&*entry.caller).is_some_and(|n| *n > quota);
        let oldest = entries
            .iter()
            .find(|(_, entry)| !entry.is_trusted && is_over_quota(entry));
        oldest.map(|(connection_id, entry)| (*connection_id, entry.opened_at))
    }
}

impl ConnectionHandle {
    /// Counts the connection for this caller from now on.
    pub(crate) fn assign(&self, caller: &Arc<str>, is_trusted: bool) {
        if let Some(entry) = self.0.table.0.lock().get_mut(&self.0.connection_id) {
            entry.caller = Arc::clone(caller);
            entry.is_trusted = is_trusted;
        }
    }

    pub(crate) fn read_allowance(&self) -> &ReadAllowance {
        &self.0.read_allowance
    }

    pub(crate) fn set_idle(&self, is_idle: bool) {
        if let Some(entry) = self.0.table.0.lock().get_mut(&self.0.connection_id) {
            entry.has_request = true;
            entry.idle_since = is_idle.then(Instant::now);
        }
    }

    /// Resolves when the connection has to close after its current response.
    pub(super) async fn retired(&self) {
        self.0.signals.retired.notified().await;
    }

    /// Closes the connection without finishing its response.
    pub(crate) fn evict(&self) {
        self.0.signals.evicted.notify_one();
    }

    #[cfg(test)]
    pub(crate) fn detached() -> Self {
        ConnectionTable::default().add(0, "")
    }

    /// Resolves when the connection has to close.
    pub(crate) async fn evicted(&self) {
        self.0.signals.evicted.notified().await;
    }

    /// Ends the registration. A request that outlives its connection may still hold a clone.
    pub(super) fn unregister(&self) {
        self.0.table.0.lock().remove(&self.0.connection_id);
        self.0.slot.lock().take();
    }

    pub(super) fn hold(&self, slot: OwnedSemaphorePermit) {
        *self.0.slot.lock() = Some(slot);
    }

    /// Counts the connection like one of MQTT, and frees its slot in the listener. It closes after its current response.
    pub(crate) fn detach(&self, descriptor: OwnedSemaphorePermit) {
        self.unregister();
        self.hold(descriptor);
        self.0.signals.retired.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_connection_without_a_request_counts_as_stalled() {
        let table = ConnectionTable::default();
        let all = [0, 1].map(|number| table.add(number, "address"));
        all[0].set_idle(false);
        assert!(!table.evict_stalled());

        tokio::time::advance(FIRST_REQUEST_TIMEOUT).await;
        assert!(table.evict_stalled() && !table.evict_stalled());
        assert!(all[1].evicted().now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_caller_above_the_quota_loses_a_connection() {
        let table = ConnectionTable::default();
        let connections = [0, 1, 2, 3].map(|number| table.add(number, "address"));
        connections[0].assign(&"anna".into(), false);
        let started_at = Instant::now();
        assert!(table.evict(2).await && !table.evict(2).await);
        assert!(started_at.elapsed() >= AGE_MIN, "time for a handshake");
        let evicted = connections.map(|entry| entry.evicted().now_or_never().is_some());
        assert_eq!(evicted, [false, true, false, false]);
    }
}
