//! Signs of life of connected clients: noted with one store, at the gateway and at the owner; nobody is woken.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use umbel_core::{device, ids::SessionEpoch, time::Tick};

use crate::shard::slot::Slot;

/// An open session.
#[derive(Clone)]
pub struct Opened {
    /// Of this connection.
    pub epoch: SessionEpoch,
    /// Whether an older session goes on.
    pub session_present: bool,
    /// The open connection that was taken over.
    pub taken_over: Option<SessionEpoch>,
    /// Where signs of life of the connection are noted.
    pub pulse: Pulse,
}

/// Where signs of life of one client are noted.
#[derive(Clone)]
pub struct Pulse {
    /// At the owner, if that is this node.
    slot: Option<Arc<Slot>>,
    /// At the gateway, which reports them to whoever owns the client.
    beat: Arc<Beat>,
}

impl Opened {
    pub(crate) const fn new(opened: device::Opened, pulse: Pulse) -> Self {
        Self {
            epoch: opened.epoch,
            session_present: opened.session_present,
            taken_over: opened.taken_over,
            pulse,
        }
    }
}

impl Pulse {
    pub(crate) const fn new(slot: Option<Arc<Slot>>, beat: Arc<Beat>) -> Self {
        Self { slot, beat }
    }

    /// Notes a sign of life: a store, nobody is woken.
    pub fn touch(&self, now: Tick) {
        if let Some(slot) = &self.slot {
            slot.touch(now);
        }
        self.beat.touch(now);
    }
}

/// The last sign of life of one connection.
#[derive(Debug, Default)]
pub(crate) struct Beat {
    heard: AtomicU64,
    told: AtomicU64,
}

impl Beat {
    pub(crate) fn touch(&self, now: Tick) {
        self.heard.store(now.millis().max(1), Ordering::Relaxed);
    }

    /// The last sign of life, if it was not asked for before.
    pub(crate) fn take(&self) -> Option<Tick> {
        let heard = self.heard.load(Ordering::Relaxed);
        // One asks at a time, for all connections in a row: a swap would wait for the memory of each before the next is read.
        (heard > self.told.load(Ordering::Relaxed)).then(|| {
            self.told.store(heard, Ordering::Relaxed);
            Tick::from_millis(heard)
        })
    }
}
