//! Activity tracking for connected clients: one atomic store, without waking an actor. A gateway
//! reports the activity to remote owners periodically.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use tokio::task::yield_now;
use tracing::debug;
use umbel_core::{
    device,
    ids::{ClientId, NodeId, SessionEpoch},
    time::Tick,
};

use super::{resync_client::CHUNK_SIZE, rpc::RecordActivity};
use crate::{
    router::Inner,
    rpc::route::Route,
    shard::slot::Slot,
    tasks::{Next, Task, TaskHandle},
};

#[derive(Clone)]
pub struct OpenedSession {
    pub epoch: SessionEpoch,
    /// Whether an existing session was resumed.
    pub session_present: bool,
    /// The open connection that was taken over.
    pub taken_over: Option<SessionEpoch>,
    /// Records the connection's activity.
    pub activity: ActivityHandle,
}

/// Handle for recording the activity of one client.
#[derive(Clone)]
pub struct ActivityHandle {
    /// The owner's slot, if this node owns the client.
    slot: Option<Arc<Slot>>,
    /// The gateway's timestamp, which it reports to the owner.
    last_activity: Arc<LastActivity>,
}

impl OpenedSession {
    pub(crate) const fn new(opened: device::Opened, activity: ActivityHandle) -> Self {
        Self {
            epoch: opened.epoch,
            session_present: opened.session_present,
            taken_over: opened.replaced_epoch,
            activity,
        }
    }
}

impl ActivityHandle {
    pub(crate) const fn new(slot: Option<Arc<Slot>>, last_activity: Arc<LastActivity>) -> Self {
        Self {
            slot,
            last_activity,
        }
    }

    /// Records activity with an atomic store, without waking the actor.
    pub fn touch(&self, now: Tick) {
        // A slot is cleared when its shard moves to another node.
        match self.slot.as_ref().filter(|slot| slot.is_stored()) {
            Some(slot) => slot.touch(now),
            None => self.last_activity.touch(now),
        }
    }
}

/// Time of a connection's last activity.
#[derive(Debug, Default)]
pub(crate) struct LastActivity {
    last_seen: AtomicU64,
    last_reported: AtomicU64,
}

impl LastActivity {
    pub(crate) fn touch(&self, now: Tick) {
        self.last_seen.store(now.millis().max(1), Ordering::Relaxed);
    }

    /// Returns the time of the last activity, unless an earlier call already returned it.
    pub(crate) fn take_unreported(&self) -> Option<Tick> {
        let last_seen = self.last_seen.load(Ordering::Relaxed);
        // A single reader scans all connections in sequence. An atomic swap would stall on each
        // memory access before the next could start.
        (last_seen > self.last_reported.load(Ordering::Relaxed)).then(|| {
            self.last_reported.store(last_seen, Ordering::Relaxed);
            Tick::from_millis(last_seen)
        })
    }
}

pub(super) fn spawn_reports(inner: Arc<Inner>) -> TaskHandle {
    let task = Task::new("activity_reports").every(inner.timing.activity_interval);
    task.spawn(inner, |inner| {
        Box::pin(async {
            report(inner).await;
            Ok(Next::Scheduled)
        })
    })
}

/// Reports client activity to each owner in batches. The next report makes up for a lost one.
async fn report(inner: &Inner) {
    let mut unsent_activity: BTreeMap<NodeId, Vec<(ClientId, u32)>> = BTreeMap::new();
    for shard in inner.fleet.shards.iter() {
        let connection_count = inner.gateway.connection_count(shard.id);
        if connection_count == 0 {
            continue;
        }

        let now = inner.fleet.common.clock.tick();
        let take_activity = || inner.gateway.take_activity(shard.id, now);
        match inner.find_route(shard) {
            // Covers clients that connected while another node was the owner.
            Route::Local if shard.term().is_ok() => inner.fleet.record_activity(take_activity()),
            Route::Remote(owner) => unsent_activity
                .entry(owner.node)
                .or_default()
                .extend(take_activity()),
            Route::Local | Route::Unavailable => {},
        }

        if connection_count > CHUNK_SIZE {
            send(inner, std::mem::take(&mut unsent_activity));
            yield_now().await;
        }
    }
    send(inner, unsent_activity);
}

fn send(inner: &Inner, activity: BTreeMap<NodeId, Vec<(ClientId, u32)>>) {
    for (node, clients) in activity {
        for chunk in clients.chunks(CHUNK_SIZE) {
            let clients = chunk.to_vec();
            if let Err(error) = inner.notify(node, RecordActivity { clients }) {
                debug!(%error, "cannot report client activity");
                break;
            }
        }
    }
}
