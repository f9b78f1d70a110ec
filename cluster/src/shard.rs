//! One shard on this node: its queue, and its group while it has one.

use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use tokio::sync::{Mutex as AsyncMutex, watch};
use umbel_core::ids::{NodeId, ShardId, Term};
use umbel_storage::log::GroupLog;

use crate::{
    config::Limits,
    queue::Queue,
    raft::{
        Damage,
        group::{Group, GroupDeps, StartMode, probation},
        machine::Progress,
    },
    status::{Role, ShardStatus},
};

pub(crate) struct Shard {
    pub(crate) id: ShardId,
    pub(crate) queue: Queue,
    slot: RwLock<Slot>,
    applied_tx: watch::Sender<u64>,
    /// A leader that sent entries while this replica was quarantined.
    waiting_leader: Mutex<Option<NodeId>>,
    /// Held while the group is stopped or started; true once the replica has left this node.
    lifecycle_lock: AsyncMutex<bool>,
}

enum Slot {
    Running(Arc<Group>),
    /// The group is not running.
    Down {
        reason: String,
        remedy: Remedy,
    },
}

/// The condition under which a stopped shard can start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Remedy {
    /// This node cannot repair the shard.
    None,
    /// Replace the local data with that of other replicas.
    RestoreFromPeers,
    /// Free disk space. The local data is intact.
    FreeSpace,
}

impl Slot {
    fn down(reason: String) -> Self {
        Self::Down {
            reason,
            remedy: Remedy::None,
        }
    }
}

impl Shard {
    /// Starts the shard's group. On failure the shard is quarantined, and other shards are
    /// unaffected.
    pub(crate) async fn start(
        id: ShardId,
        limits: Limits,
        deps: GroupDeps,
        mode: StartMode,
    ) -> Self {
        let shard = Self {
            id,
            queue: Queue::new(limits),
            slot: RwLock::new(Slot::down("the group has not started yet".to_owned())),
            applied_tx: watch::Sender::new(0),
            waiting_leader: Mutex::default(),
            lifecycle_lock: AsyncMutex::new(false),
        };
        shard.start_group(deps, mode).await;
        shard
    }

    /// Stops the group, checks and rebuilds what is on disk, and starts it again, in a new term.
    pub(crate) async fn restart(&self, reason: &str, deps: GroupDeps) {
        let is_retired = self.lifecycle_lock.lock().await;
        if !*is_retired {
            self.halt(reason.to_owned()).await;
            let mode = StartMode::for_restart(&deps);
            self.start_group(deps, mode).await;
        }
    }

    /// Erases the local data and restarts empty, to be restored by the leader. The replica cannot
    /// vote until it has caught up.
    pub(crate) async fn erase_and_restart(&self, deps: GroupDeps) -> Result<(), String> {
        let is_retired = self.lifecycle_lock.lock().await;
        if *is_retired {
            return Ok(());
        }
        self.halt("the replica is being replaced".to_owned()).await;
        deps.erase(self.id).await?;
        self.start_group(deps, StartMode::Waiting).await;
        Ok(())
    }

    /// Stops the group; from now on the shard serves nothing.
    pub(crate) async fn stop(&self, reason: String) {
        let _lifecycle_guard = self.lifecycle_lock.lock().await;
        self.halt(reason).await;
    }

    async fn halt(&self, reason: String) {
        if let Some(group) = self.group() {
            tracing::warn!(shard = %self.id, why = %reason, "shard stopped");
            self.set(Slot::down(reason));
            group.shutdown().await;
        }
    }

    /// Stops the group permanently.
    pub(crate) async fn retire(&self) {
        let mut is_retired = self.lifecycle_lock.lock().await;
        *is_retired = true;
        let group = self.group();
        self.set(Slot::down("the replica has left this node".to_owned()));
        if let Some(group) = group {
            group.shutdown().await;
        }
    }

    /// Records that a leader sent entries to this quarantined replica.
    pub(crate) fn set_waiting_leader(&self, leader: NodeId) {
        *self.waiting_leader.lock() = Some(leader);
    }

    /// Takes the leader recorded by `wanted_by`, if any.
    pub(crate) fn take_wanted(&self) -> Option<NodeId> {
        self.waiting_leader.lock().take()
    }

    /// Returns `true` if the local data is unusable and must be restored from other replicas.
    pub(crate) fn is_replaceable(&self) -> bool {
        self.has_remedy(Remedy::RestoreFromPeers)
    }

    /// Returns `true` if a full disk prevented the group from starting.
    pub(crate) fn needs_disk_space(&self) -> bool {
        self.has_remedy(Remedy::FreeSpace)
    }

    fn has_remedy(&self, expected: Remedy) -> bool {
        matches!(&*self.slot.read(), Slot::Down { remedy, .. } if *remedy == expected)
    }

    /// Disables voting and campaigning until the replica has caught up. A stopped replica persists
    /// the flag. Fails during a start or stop, and the caller must retry.
    pub(crate) async fn begin_probation(&self, log: &dyn GroupLog) -> Result<(), String> {
        // Do not block: a rebuild can be slow and would delay the boot check for all other shards.
        let Ok(is_retired) = self.lifecycle_lock.try_lock() else {
            return Err("the replica is being started".to_owned());
        };
        if *is_retired {
            return Ok(());
        }
        match self.group() {
            Some(group) => group.begin_probation().await,
            None => probation::store_probation(log, self.id, true).await,
        }
    }

    async fn start_group(&self, deps: GroupDeps, mode: StartMode) {
        match Group::start(self.id, deps, mode, self.applied_tx.clone()).await {
            Ok(group) => self.set(Slot::Running(Arc::new(group))),
            Err(damage) => self.quarantine(&damage),
        }
    }

    /// Watches the index of the last applied entry.
    pub(crate) fn applied(&self) -> watch::Receiver<u64> {
        self.applied_tx.subscribe()
    }

    fn quarantine(&self, damage: &Damage) {
        let remedy = if damage.is_disk_full() {
            tracing::error!(shard = %self.id, %damage, "the shard waits for free disk space");
            Remedy::FreeSpace
        } else {
            tracing::error!(shard = %self.id, %damage, "shard quarantined");
            if damage.is_loss() {
                Remedy::RestoreFromPeers
            } else {
                Remedy::None
            }
        };

        self.set(Slot::Down {
            reason: damage.to_string(),
            remedy,
        });
    }

    fn set(&self, slot: Slot) {
        *self.slot.write() = slot;
    }

    /// The group, while it runs.
    pub(crate) fn group(&self) -> Option<Arc<Group>> {
        match &*self.slot.read() {
            Slot::Running(group) => Some(Arc::clone(group)),
            Slot::Down { .. } => None,
        }
    }

    /// The term in which this node owns the shard and serves it.
    pub(crate) fn term(&self) -> Option<Term> {
        match &*self.slot.read() {
            Slot::Running(group) => group.term(),
            Slot::Down { .. } => None,
        }
    }

    pub(crate) fn is_quarantined(&self) -> bool {
        match &*self.slot.read() {
            Slot::Running(group) => group.is_quarantined(),
            Slot::Down { .. } => true,
        }
    }

    /// The quarantine reason, if any.
    pub(crate) fn quarantined(&self) -> Option<String> {
        match &*self.slot.read() {
            Slot::Running(group) => group.quarantined(),
            Slot::Down { reason, .. } => Some(reason.clone()),
        }
    }

    pub(crate) fn status(&self) -> ShardStatus {
        let group = self.group();
        let progress = group.as_ref().map_or(
            Progress {
                applied_index: 0,
                snapshot_index: None,
                bytes_since_snapshot: 0,
            },
            |group| group.progress(),
        );

        ShardStatus {
            shard: self.id,
            term: self.term(),
            role: group.as_ref().map_or(Role::Stopped, |group| group.role()),
            leader: group
                .as_ref()
                .and_then(|group| group.owner())
                .map(|owner| owner.node),
            applied: progress.applied_index,
            last_log: group.as_ref().and_then(|group| group.last_log()),
            snapshot: progress.snapshot_index,
            queued: self.queue.len(),
            probation: group.as_ref().is_some_and(|group| group.is_on_probation()),
            quarantined: self.quarantined(),
        }
    }
}
