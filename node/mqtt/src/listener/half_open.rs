//! Limits half-open connections, which have not sent CONNECT yet.
//!
//! At the limit, a new connection is rejected unless it can evict an idle one. Only the time that
//! the node waits for the client counts as idle. Slowloris clients therefore block others for a few
//! seconds at most. Up to half of the slots protect a TLS handshake for much longer, so that a
//! fleet of very slow devices cannot evict all of its own handshakes.

use std::{
    collections::{BTreeSet, HashMap},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::oneshot, time::Instant};

use crate::limits::Limits;

/// Idle time of a protected handshake. Small devices need this long for their signature.
const PROTECTED_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The table of half-open connections of a node.
#[derive(Clone, Debug)]
pub(crate) struct HalfOpen(Arc<Mutex<Table>>);

#[derive(Debug)]
struct Table {
    total_max: usize,
    per_address_max: usize,
    idle_timeout: Duration,
    next_id: u64,
    entries: HashMap<u64, Entry>,
    all_connections: Group,
    by_address: HashMap<IpAddr, Group>,
}

/// The connections that share a limit.
#[derive(Debug, Default)]
struct Group {
    len: usize,
    protected_count: usize,
    /// The connections that wait for their client, by the time from which they can be evicted.
    idle: BTreeSet<(Instant, u64)>,
}

#[derive(Debug)]
struct Entry {
    /// `None` for a load balancer before its PROXY header.
    address: Option<IpAddr>,
    idle_since: Instant,
    idle_timeout: Duration,
    is_protected: bool,
    is_paused: bool,
    /// Dropped to evict the connection.
    _evict_on_drop: oneshot::Sender<()>,
}

/// A slot for a half-open connection, released on drop.
#[derive(Debug)]
pub(crate) struct HalfOpenSlot {
    pub(crate) timer: IdleTimer,
    /// Resolves on eviction.
    pub(crate) evicted: oneshot::Receiver<()>,
}

/// Measures how long a half-open connection has waited for its client.
#[derive(Clone, Debug)]
pub(crate) struct IdleTimer {
    table: HalfOpen,
    id: u64,
}

/// Stops an [`IdleTimer`] until dropped.
pub(crate) struct TimerPause<'a> {
    timer: &'a IdleTimer,
    paused_at: Instant,
}

impl HalfOpen {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self(Arc::new(Mutex::new(Table {
            total_max: limits.half_open_max,
            per_address_max: limits.half_open_per_address_max,
            idle_timeout: limits.half_open_idle_timeout,
            next_id: 0,
            entries: HashMap::new(),
            all_connections: Group::default(),
            by_address: HashMap::new(),
        })))
    }

    /// Acquires a slot, by eviction if necessary. Without an address, only the total limit applies.
    pub(crate) fn admit(&self, address: Option<IpAddr>) -> Option<HalfOpenSlot> {
        let mut table = self.0.lock();
        table.ensure_capacity(address)?;

        let (evict_on_drop, evicted) = oneshot::channel();
        let entry = Entry {
            address,
            idle_since: Instant::now(),
            idle_timeout: table.idle_timeout,
            is_protected: false,
            is_paused: false,
            _evict_on_drop: evict_on_drop,
        };
        let id = table.next_id;
        table.next_id += 1;
        table.insert(id, entry);

        Some(HalfOpenSlot {
            timer: IdleTimer {
                table: self.clone(),
                id,
            },
            evicted,
        })
    }

    /// Evicts one connection that has been idle for too long. Returns `false` if there is none.
    pub(super) fn evict_idle(&self) -> bool {
        let mut table = self.0.lock();
        table
            .all_connections
            .evictable()
            .and_then(|id| table.remove(id))
            .is_some()
    }

    /// Evicts all current half-open connections.
    pub(super) fn clear(&self) {
        let mut table = self.0.lock();
        table.entries.clear();
        table.by_address.clear();
        table.all_connections = Group::default();
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.0.lock().all_connections.len
    }
}

impl HalfOpenSlot {
    /// Moves the slot to the client's real address. Fails if that address is at its limit.
    pub(crate) fn move_to(&self, address: IpAddr) -> Option<()> {
        let mut table = self.timer.table.0.lock();
        let mut entry = table.remove(self.timer.id)?;
        table.ensure_capacity(Some(address))?;

        entry.address = Some(address);
        entry.idle_since = Instant::now();
        table.insert(self.timer.id, entry);
        Some(())
    }
}

impl Drop for HalfOpenSlot {
    fn drop(&mut self) {
        self.timer.table.0.lock().remove(self.timer.id);
    }
}

impl IdleTimer {
    /// Resets the idle time after a handshake step.
    pub(crate) fn restart(&self) {
        self.update(|entry, _| entry.idle_since = Instant::now());
    }

    /// Extends the allowed idle time, because an eviction would now waste CPU time.
    pub(crate) fn begin_tls(&self) {
        self.update(|entry, table| {
            let address_group = entry
                .address
                .and_then(|address| table.by_address.get(&address));
            entry.is_protected = table.all_connections.protected_count < table.total_max / 2
                && address_group.map_or(0, |group| group.protected_count)
                    < table.per_address_max / 2;
            entry.idle_timeout = if entry.is_protected {
                PROTECTED_IDLE_TIMEOUT
            } else {
                table.idle_timeout * 2
            };
            entry.idle_since = Instant::now();
        });
    }

    /// Prevents eviction while the connection waits for the node.
    pub(crate) fn pause(&self) -> TimerPause<'_> {
        self.update(|entry, _| entry.is_paused = true);
        TimerPause {
            timer: self,
            paused_at: Instant::now(),
        }
    }

    fn update(&self, change: impl FnOnce(&mut Entry, &Table)) {
        let mut table = self.table.0.lock();
        if let Some(mut entry) = table.remove(self.id) {
            change(&mut entry, &table);
            table.insert(self.id, entry);
        }
    }
}

impl Drop for TimerPause<'_> {
    fn drop(&mut self) {
        self.timer.update(|entry, _| {
            entry.is_paused = false;
            entry.idle_since += self.paused_at.elapsed();
        });
    }
}

impl Table {
    /// At a limit, evicts a connection that has been idle for long enough.
    fn ensure_capacity(&mut self, address: Option<IpAddr>) -> Option<()> {
        let full_group = match address.and_then(|address| self.by_address.get(&address)) {
            Some(group) if group.len >= self.per_address_max => group,
            _ if self.all_connections.len >= self.total_max => &self.all_connections,
            _ => return Some(()),
        };
        let id = full_group.evictable()?;
        self.remove(id).map(drop)
    }

    fn insert(&mut self, id: u64, entry: Entry) {
        self.all_connections.insert(id, &entry);
        if let Some(address) = entry.address {
            self.by_address
                .entry(address)
                .or_default()
                .insert(id, &entry);
        }
        self.entries.insert(id, entry);
    }

    fn remove(&mut self, id: u64) -> Option<Entry> {
        let entry = self.entries.remove(&id)?;
        self.all_connections.remove(id, &entry);
        if let Some(address) = entry.address
            && let Some(group) = self.by_address.get_mut(&address)
        {
            group.remove(id, &entry);
            if group.len == 0 {
                self.by_address.remove(&address);
            }
        }
        Some(entry)
    }
}

impl Group {
    fn insert(&mut self, id: u64, entry: &Entry) {
        self.len += 1;
        self.protected_count += usize::from(entry.is_protected);
        if !entry.is_paused {
            self.idle
                .insert((entry.idle_since + entry.idle_timeout, id));
        }
    }

    fn remove(&mut self, id: u64, entry: &Entry) {
        self.len -= 1;
        self.protected_count -= usize::from(entry.is_protected);
        self.idle
            .remove(&(entry.idle_since + entry.idle_timeout, id));
    }

    fn evictable(&self) -> Option<u64> {
        let (evictable_at, id) = self.idle.first()?;
        (*evictable_at <= Instant::now()).then_some(*id)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

    fn table(max: usize, per_address: usize) -> HalfOpen {
        HalfOpen::new(&Limits {
            half_open_max: max,
            half_open_per_address_max: per_address,
            half_open_idle_timeout: IDLE_TIMEOUT,
            ..Limits::default()
        })
    }

    fn admit(table: &HalfOpen, host: u8) -> Option<HalfOpenSlot> {
        table.admit(Some(IpAddr::from([127, 0, 0, host])))
    }

    fn is_evicted(slot: &mut HalfOpenSlot) -> bool {
        slot.evicted.try_recv() == Err(oneshot::error::TryRecvError::Closed)
    }

    #[tokio::test(start_paused = true)]
    async fn the_oldest_connection_is_evicted_only_after_its_idle_time() {
        let table = table(2, 2);
        let mut first = admit(&table, 1).expect("room");
        advance(IDLE_TIMEOUT / 2).await;
        let mut second = admit(&table, 2).expect("room");
        assert!(admit(&table, 3).is_none());

        advance(IDLE_TIMEOUT / 2).await;
        let _third = admit(&table, 3).expect("the oldest is evicted");
        assert!(is_evicted(&mut first) && !is_evicted(&mut second));

        drop(first);
        second.timer.restart();
        advance(IDLE_TIMEOUT / 2).await;
        assert!(admit(&table, 4).is_none());
        assert_eq!(table.len(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_for_the_node_is_not_idle_time() {
        let table = table(1, 1);
        let slot = admit(&table, 1).expect("room");
        advance(IDLE_TIMEOUT / 2).await;

        let pause = slot.timer.pause();
        advance(IDLE_TIMEOUT * 10).await;
        assert!(!table.evict_idle());
        drop(pause);
        assert!(!table.evict_idle());

        advance(IDLE_TIMEOUT / 2).await;
        assert!(table.evict_idle(), "the earlier idle time still counts");
    }

    #[tokio::test(start_paused = true)]
    async fn silent_sockets_are_evicted_first_and_half_of_the_slots_keep_their_handshake() {
        for table in [table(4, 100), table(100, 4)] {
            let mut slots = [(); 4].map(|()| admit(&table, 1).expect("room"));
            for slot in &slots[..3] {
                slot.timer.begin_tls();
            }
            advance(IDLE_TIMEOUT * 5).await;

            let _first = admit(&table, 1).expect("a silent socket is evicted");
            assert_eq!(
                slots.each_mut().map(is_evicted),
                [false, false, false, true]
            );
            let _second = admit(&table, 1).expect("a stalled handshake is evicted");
            assert!(admit(&table, 1).is_none());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn one_address_cannot_take_all_slots() {
        let table = table(10, 2);
        let _one = admit(&table, 1).expect("room");
        let two = admit(&table, 1).expect("room");
        assert!(admit(&table, 1).is_none());
        assert!(admit(&table, 2).is_some());

        drop(two);
        let proxied = table
            .admit(None)
            .expect("a balancer has no bound of its own");
        assert!(proxied.move_to(IpAddr::from([127, 0, 0, 1])).is_some());
        assert!(admit(&table, 1).is_none());
    }
}
