//! The registry of open connections, used to count them and to wake them.

use std::{
    sync::atomic::{AtomicU32, Ordering},
    task::Waker,
    time::Duration,
};

use parking_lot::Mutex;

use super::{close_pacer::ClosePacer, hangups::HangupWatcher, read_groups::ReadGroups};

/// Interval between batches of wake-ups.
const BATCH_INTERVAL: Duration = Duration::from_millis(50);

/// Connections per reauthorization batch. Each verifies a certificate chain.
const REAUTHORIZE_BATCH_SIZE: usize = 500;

/// One 16-byte slot per open connection. Connections check a shared counter on every poll, so they
/// need no shutdown channel.
#[derive(Debug)]
pub(crate) struct Registry {
    pub(crate) read_groups: ReadGroups,
    pub(crate) hangups: HangupWatcher,
    pub(crate) close_pacer: ClosePacer,
    slots: Mutex<Slots>,
    /// Connections with a lower slot index must close.
    drained_below: AtomicU32,
    /// Authorization generation. Incremented to reauthorize all connections.
    auth_generation: AtomicU32,
}

#[derive(Debug, Default)]
struct Slots {
    wakers: Vec<Option<Waker>>,
    free_indexes: Vec<u32>,
}

pub(crate) type SlotIndex = u32;

impl Registry {
    pub(crate) fn new() -> Self {
        let slots = Slots {
            wakers: Vec::new(),
            free_indexes: Vec::new(),
        };
        Self {
            read_groups: ReadGroups::default(),
            hangups: HangupWatcher::default(),
            close_pacer: ClosePacer::default(),
            slots: Mutex::new(slots),
            drained_below: AtomicU32::new(0),
            auth_generation: AtomicU32::new(0),
        }
    }

    pub(crate) fn len(&self) -> usize {
        let slots = self.slots.lock();
        slots.wakers.len() - slots.free_indexes.len()
    }

    /// Registers a connection. `waker` belongs to its task and never changes.
    pub(crate) fn register(&self, waker: Waker) -> SlotIndex {
        let mut slots = self.slots.lock();
        if let Some(index) = slots.free_indexes.pop() {
            if let Some(slot) = slots.wakers.get_mut(index as usize) {
                *slot = Some(waker);
            }
            return index;
        }
        slots.wakers.push(Some(waker));
        u32::try_from(slots.wakers.len() - 1).unwrap_or(u32::MAX)
    }

    pub(crate) fn unregister(&self, index: SlotIndex) {
        self.hangups.forget(index);
        let mut slots = self.slots.lock();
        if let Some(slot) = slots.wakers.get_mut(index as usize) {
            *slot = None;
            slots.free_indexes.push(index);
        }
    }

    /// Wakes each watched connection whose client closes its socket.
    pub(super) async fn watch_hangups(&self) {
        let wake = |slot: SlotIndex| self.wake(slot as usize, slot as usize + 1);
        if let Err(error) = self.hangups.run(wake).await {
            tracing::warn!(%error, "cannot watch for closed sockets: backpressure will use more CPU time");
        }
    }

    pub(super) async fn pace_closes(&self) {
        let wake = |slot: SlotIndex| self.wake(slot as usize, slot as usize + 1);
        self.close_pacer.run(wake).await;
    }

    /// Returns whether the connection in this slot must close.
    pub(crate) fn is_drained(&self, slot: SlotIndex) -> bool {
        slot < self.drained_below.load(Ordering::Relaxed)
    }

    /// Returns the authorization generation. A connection that last saw an older one must be
    /// reauthorized.
    pub(crate) fn auth_generation(&self) -> u32 {
        self.auth_generation.load(Ordering::Acquire)
    }

    /// Reauthorizes all connections in batches.
    pub(crate) async fn reauthorize_all(&self) {
        self.auth_generation.fetch_add(1, Ordering::AcqRel);
        let slot_count = self.slots.lock().wakers.len();
        for from in (0..slot_count).step_by(REAUTHORIZE_BATCH_SIZE) {
            self.wake(from, from + REAUTHORIZE_BATCH_SIZE);
            tokio::time::sleep(BATCH_INTERVAL).await;
        }
    }

    /// Closes all connections, spread evenly over `drain_period` to avoid a reconnect storm.
    pub(crate) async fn drain(&self, drain_period: Duration) {
        let slot_count = self.slots.lock().wakers.len();
        let steps = usize::try_from(drain_period.as_millis() / BATCH_INTERVAL.as_millis())
            .unwrap_or(1)
            .max(1);
        let batch_size = slot_count.div_ceil(steps).max(1);

        let mut from = 0;
        // The slot count is the historical peak, so stop early when no connection is left.
        while from < slot_count && self.len() > 0 {
            let to = (from + batch_size).min(slot_count);
            self.drained_below
                .store(u32::try_from(to).unwrap_or(u32::MAX), Ordering::Relaxed);
            self.wake(from, to);
            from = to;
            if from < slot_count {
                tokio::time::sleep(BATCH_INTERVAL).await;
            }
        }

        // Connections that open from now on close immediately.
        self.drained_below.store(u32::MAX, Ordering::Relaxed);
        self.wake(from, usize::MAX);
    }

    fn wake(&self, from: usize, to: usize) {
        let wakers: Vec<Waker> = {
            let slots = self.slots.lock();
            let to = to.min(slots.wakers.len());
            let range = slots.wakers.get(from.min(to)..to).unwrap_or_default();
            range.iter().flatten().cloned().collect()
        };
        for waker in wakers {
            waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_drain_reaches_every_slot_within_its_window() {
        let registry = Registry::new();
        for slot in 0..100 {
            assert_eq!(registry.register(Waker::noop().clone()), slot);
        }
        registry.unregister(7);
        assert_eq!(registry.register(Waker::noop().clone()), 7);
        assert_eq!(registry.len(), 100);
        let start = tokio::time::Instant::now();
        registry.drain(Duration::from_secs(2)).await;
        assert!(start.elapsed() <= Duration::from_secs(2));
        assert!((0..101).all(|place| registry.is_drained(place)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_drain_does_not_wait_for_empty_slots() {
        let registry = Registry::new();
        for _ in 0..100 {
            registry.register(Waker::noop().clone());
        }
        for slot in 0..100 {
            registry.unregister(slot);
        }
        let start = tokio::time::Instant::now();
        registry.drain(Duration::from_secs(15)).await;
        assert_eq!(start.elapsed(), Duration::ZERO);
        assert!(registry.is_drained(u32::MAX - 1));
    }
}
