//! Activity tracking for connected clients: one atomic store each at the gateway and the owner,
//! without waking an actor.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use umbel_core::{device, ids::SessionEpoch, time::Tick};

use crate::shard::slot::Slot;

#[derive(Clone)]
pub struct OpenedSession {
    pub epoch: SessionEpoch,
    /// Whether an existing session was resumed.
    pub session_present: bool,
    /// The open connection that was taken over.
    pub taken_over: Option<SessionEpoch>,
    /// Records the connection's activity.
    pub pulse: ActivityHandle,
}

/// Handle for recording the activity of one client.
#[derive(Clone)]
pub struct ActivityHandle {
    /// The owner's slot, if this node owns the client.
    slot: Option<Arc<Slot>>,
    /// The gateway's timestamp, which it reports to the owner.
    beat: Arc<LastActivity>,
}

impl OpenedSession {
    pub(crate) const fn new(opened: device::Opened, pulse: ActivityHandle) -> Self {
        Self {
            epoch: opened.epoch,
            session_present: opened.session_present,
            taken_over: opened.taken_over,
            pulse,
        }
    }
}

impl ActivityHandle {
    pub(crate) const fn new(slot: Option<Arc<Slot>>, beat: Arc<LastActivity>) -> Self {
        Self { slot, beat }
    }

    /// Records activity with an atomic store, without waking the actor.
    pub fn touch(&self, now: Tick) {
        if let Some(slot) = &self.slot {
            slot.touch(now);
        }
        self.beat.touch(now);
    }
}

/// Time of a connection's last activity.
#[derive(Debug, Default)]
pub(crate) struct LastActivity {
    heard: AtomicU64,
    told: AtomicU64,
}

impl LastActivity {
    pub(crate) fn touch(&self, now: Tick) {
        self.heard.store(now.millis().max(1), Ordering::Relaxed);
    }

    /// Returns the time of the last activity, unless an earlier call already returned it.
    pub(crate) fn take(&self) -> Option<Tick> {
        let heard = self.heard.load(Ordering::Relaxed);
        // A single reader scans all connections in sequence. An atomic swap would stall on each
        // memory access before the next could start.
        (heard > self.told.load(Ordering::Relaxed)).then(|| {
            self.told.store(heard, Ordering::Relaxed);
            Tick::from_millis(heard)
        })
    }
}
