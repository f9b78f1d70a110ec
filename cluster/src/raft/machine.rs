//! What a shard's group has applied, and the only way its rows change.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use openraft::SnapshotMeta;
use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, oneshot, watch};
use umbel_core::ids::ShardId;
use umbel_storage::{
    Operation, Write,
    snapshot::Snapshot,
    state::{Mark, State, StateError},
};

use crate::{
    codec,
    raft::{
        Damage,
        recent::Common,
        types::{self, Applied, Id},
    },
};

/// Up to this many writes are applied in the task that asks: about what a task switch costs …
const INLINE_WRITES_MAX: usize = 8;
/// … unless they are large: a large page is synced at once.
const INLINE_WEIGHT_MAX: usize = 32 << 10;
/// How long an apply waits for room on a full disk before it is made again.
const FULL_RETRY: Duration = Duration::from_millis(250);
/// How long a snapshot waits for an apply that is under way.
const APPLIED_WITHIN: Duration = Duration::from_secs(5);

/// A snapshot and what openraft knows it by.
pub(super) type StoredSnapshot = (SnapshotMeta<u64, openraft::EmptyNode>, Snapshot);

/// What a shard's group has applied, shared by openraft's worker, the snapshot keeper and readers of status.
pub(crate) struct Machine {
    pub(super) shard: ShardId,
    pub(super) state: Arc<dyn State>,
    common: Arc<Common>,
    /// Held while rows change, and while a snapshot needs them not to.
    pub(super) applied: AsyncMutex<Applied>,
    /// Held while a snapshot is written, adopted or installed. Locked before `applied`.
    pub(super) snapshotting: AsyncMutex<()>,
    /// [`types::owner_term`] of the last applied entry.
    applied_term: AtomicU64,
    applied_index: AtomicU64,
    /// Told how far the state is; outlives the group.
    told: watch::Sender<u64>,
    /// Bytes of batches applied since the last snapshot.
    pub(super) fresh_bytes: AtomicU64,
    pub(super) snapshot: Mutex<Option<StoredSnapshot>>,
    /// The latest snapshot was taken for openraft, which is about to ask for it.
    pub(super) prepared: AtomicBool,
    quarantined: OnceLock<String>,
    /// The group has stopped; written under the lock of `applied`.
    pub(super) closed: AtomicBool,
}

/// How far a machine is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Progress {
    /// Index of the last applied entry.
    pub(crate) applied: u64,
    /// Index of the last entry in the latest snapshot.
    pub(crate) snapshot: Option<u64>,
    /// Bytes of batches applied since.
    pub(crate) fresh_bytes: u64,
}

impl Machine {
    /// A machine that stands where recovery found the state.
    pub(crate) fn new(
        shard: ShardId,
        state: Arc<dyn State>,
        common: Arc<Common>,
        applied: Applied,
        snapshot: Option<Snapshot>,
        told: watch::Sender<u64>,
    ) -> Result<Self, Damage> {
        let snapshot = snapshot
            .map(|snapshot| Ok::<_, Damage>((snapshot_meta(&snapshot.mark)?, snapshot)))
            .transpose()?;
        let machine = Self {
            shard,
            state,
            common,
            snapshotting: AsyncMutex::new(()),
            applied_term: AtomicU64::new(0),
            applied_index: AtomicU64::new(0),
            told,
            fresh_bytes: AtomicU64::new(0),
            snapshot: Mutex::new(snapshot),
            prepared: AtomicBool::new(false),
            quarantined: OnceLock::new(),
            closed: AtomicBool::new(false),
            applied: AsyncMutex::new(Applied::default()),
        };
        machine.publish(applied.id);
        Ok(Self {
            applied: AsyncMutex::new(applied),
            ..machine
        })
    }

    /// The owner's term of the last applied entry; 0 before the first.
    pub(crate) fn applied_term(&self) -> u64 {
        self.applied_term.load(Ordering::Acquire)
    }

    /// Index of the last applied entry.
    pub(super) fn applied_index(&self) -> u64 {
        self.applied_index.load(Ordering::Acquire)
    }

    /// How far this shard is.
    pub(crate) fn progress(&self) -> Progress {
        let snapshot = self.snapshot.lock();
        Progress {
            applied: self.applied_index.load(Ordering::Acquire),
            snapshot: snapshot
                .as_ref()
                .and_then(|(meta, _)| meta.last_log_id)
                .map(|id| id.index),
            fresh_bytes: self.fresh_bytes.load(Ordering::Relaxed),
        }
    }

    /// Why the shard serves nothing, if so.
    pub(crate) fn quarantined(&self) -> Option<String> {
        self.quarantined.get().cloned()
    }

    /// Whether the shard serves nothing.
    pub(crate) fn is_quarantined(&self) -> bool {
        self.quarantined.get().is_some()
    }

    /// From now on the shard serves nothing. The first reason stays.
    pub(crate) fn quarantine(&self, detail: String) {
        if self.quarantined.get().is_none() {
            tracing::error!(shard = %self.shard, %detail, "shard quarantined");
        }
        self.quarantined.get_or_init(|| detail);
    }

    /// Waits for an apply that is under way and allows no other: openraft's worker may outlive its group for a
    /// moment, and whoever stops a group is about to change the rows.
    pub(crate) async fn close(&self) {
        let _snapshotting = self.snapshotting.lock().await;
        let applied = self.applied.lock().await;
        self.closed.store(true, Ordering::Release);
        drop(applied);
    }

    /// Makes the state durable and writes a snapshot of it. Applies wait only until the state has pinned its rows.
    ///
    /// Returns the mark that a restart may expect to find at least.
    pub(crate) async fn take_snapshot(&self) -> Result<Mark, StateError> {
        let shard = self.shard;
        // Without the lock: this syncs the rows of all shards and may take long.
        let mark = self.blocking(move |state| state.checkpoint(shard)).await?;
        // An apply that met a full disk holds the lock until there is room, which the caller may be the one to find.
        let locks = async { (self.snapshotting.lock().await, self.applied.lock().await) };
        let locks = tokio::time::timeout(APPLIED_WITHIN, locks).await;
        let (_snapshotting, applied) = locks.map_err(|_elapsed| StateError::Full)?;
        let covered = self.fresh_bytes.load(Ordering::Relaxed);
        let (pinned, is_pinned) = oneshot::channel::<()>();
        let writing =
            self.blocking(move |state| state.snapshot_online(shard, Box::new(|| drop(pinned))));
        let release = async move {
            // The sender is dropped when the rows are pinned, or when the snapshot fails.
            let _dropped = is_pinned.await;
            drop(applied);
        };
        let (snapshot, ()) = tokio::join!(writing, release);
        let snapshot = snapshot?;
        let meta = snapshot_meta(&snapshot.mark)
            .map_err(|damage| StateError::Io(format!("a snapshot just written: {damage}")))?;
        self.fresh_bytes.fetch_sub(covered, Ordering::Relaxed);
        *self.snapshot.lock() = Some((meta, snapshot));
        Ok(mark)
    }

    /// Makes a received snapshot the latest and its rows the shard's; waits while the disk is full. A crash in between is
    /// made good by [`super::recover`].
    pub(super) async fn install(&self, received: Snapshot) -> Result<Snapshot, StateError> {
        let stored = self
            .when_there_is_room(move |state| state.adopt(&received))
            .await?;
        let snapshot = stored.clone();
        self.when_there_is_room(move |state| state.restore(&snapshot))
            .await?;
        Ok(stored)
    }

    /// Makes a received snapshot the shard's latest on disk, without its rows, if it is ahead of everything here. openraft
    /// clears the log before it has a snapshot installed: whoever dies in between needs the snapshot to go on from.
    pub(super) async fn adopt(&self, received: Snapshot) -> Result<Snapshot, StateError> {
        let _snapshotting = self.snapshotting.lock().await;
        let applied = self.applied.lock().await;
        let here = applied.id.map(|id| id.index);
        let latest = self.progress().snapshot;
        if here.max(latest) >= Some(received.mark.index) {
            return Ok(received);
        }
        self.blocking(move |state| state.adopt(&received)).await
    }

    /// Does something as often as the disk is full, until the group is stopped.
    async fn when_there_is_room<T: Send + 'static>(
        &self,
        work: impl Fn(&dyn State) -> Result<T, StateError> + Send + Sync + 'static,
    ) -> Result<T, StateError> {
        let work = Arc::new(work);
        loop {
            let work = Arc::clone(&work);
            match self.blocking(move |state| work(state)).await {
                Err(StateError::Full) if !self.is_stopping() => {
                    tokio::time::sleep(FULL_RETRY).await;
                },
                done => return done,
            }
        }
    }

    /// Whether the group is being stopped: what fails now says nothing about the shard.
    pub(super) fn is_stopping(&self) -> bool {
        self.common.stopping.load(Ordering::Acquire)
    }

    /// [`Machine::take_snapshot`], which waits while the disk is full or a leader's snapshot is being installed.
    pub(super) async fn take_snapshot_when_there_is_room(&self) -> Result<Mark, StateError> {
        loop {
            match self.take_snapshot().await {
                Err(StateError::Full | StateError::Snapshot { .. }) if !self.is_stopping() => {
                    tokio::time::sleep(FULL_RETRY).await;
                },
                done => return done,
            }
        }
    }

    /// The latest snapshot.
    pub(crate) fn latest_snapshot(&self) -> Option<Snapshot> {
        let latest = self.snapshot.lock();
        latest.as_ref().map(|(_, snapshot)| snapshot.clone())
    }

    /// The next snapshot openraft asks for is the latest one.
    pub(crate) fn prepare(&self) {
        self.prepared.store(true, Ordering::Release);
    }

    pub(super) fn publish(&self, id: Option<Id>) {
        if let Some(id) = id {
            self.applied_index.store(id.index, Ordering::Release);
            self.applied_term
                .store(types::owner_term(id.leader_id), Ordering::Release);
            self.common.recent.lock().applied(id.index);
            self.told.send_replace(id.index);
        }
    }

    /// The shard.
    pub(crate) fn shard(&self) -> ShardId {
        self.shard
    }

    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn State) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, StateError> {
        let state = Arc::clone(&self.state);
        tokio::task::spawn_blocking(move || work(state.as_ref()))
            .await
            .unwrap_or_else(|error| Err(StateError::Io(format!("state task ended: {error}"))))
    }

    /// Applies writes and remembers how far; waits while the disk is full.
    pub(super) async fn write(
        &self,
        applied: &Applied,
        writes: Vec<Write>,
    ) -> Result<(), StateError> {
        let index = applied.id.map_or(0, |id| id.index);
        let meta = applied
            .encode()
            .map_err(|error| StateError::Io(error.to_string()))?;
        let shard = self.shard;
        let small = writes.len() <= INLINE_WRITES_MAX
            && codec::weight(&writes) <= INLINE_WEIGHT_MAX
            && writes
                .iter()
                .all(|write| write.operation != Operation::DeletePrefix);
        let work = Arc::new((meta, writes));
        loop {
            let outcome = if small {
                self.state.apply(shard, index, &work.0, &work.1)
            } else {
                let work = Arc::clone(&work);
                self.blocking(move |state| state.apply(shard, index, &work.0, &work.1))
                    .await
            };
            match outcome {
                Err(StateError::Full) if !self.is_stopping() => {
                    tokio::time::sleep(FULL_RETRY).await;
                },
                done => return done,
            }
        }
    }
}

/// What openraft knows a snapshot by.
pub(super) fn snapshot_meta(mark: &Mark) -> Result<SnapshotMeta<u64, openraft::EmptyNode>, Damage> {
    let applied = Applied::decode(&mark.meta)
        .map_err(|error| Damage::new(format!("snapshot at index {}: {error}", mark.index)))?;
    let snapshot_id = applied.id.map(|id| id.to_string()).unwrap_or_default();
    Ok(SnapshotMeta {
        last_log_id: applied.id,
        last_membership: applied.members,
        snapshot_id,
    })
}
