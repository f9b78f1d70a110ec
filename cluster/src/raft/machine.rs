//! The applied state of a shard. All row changes go through this module.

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
    Write,
    snapshot::Snapshot,
    state::{AppliedMark, State, StateError},
};

use crate::raft::{
    Damage,
    recent::Common,
    types::{self, Applied, EntryId},
};

/// Retry interval while the disk is full.
const DISK_FULL_RETRY_DELAY: Duration = Duration::from_millis(250);
/// Time that a snapshot waits for a running apply.
const APPLY_LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// A snapshot and its openraft metadata.
pub(super) type StoredSnapshot = (SnapshotMeta<u64, openraft::EmptyNode>, Snapshot);

/// The applied state of a shard, shared by openraft's worker, the maintenance task and status
/// readers.
pub(crate) struct Machine {
    pub(super) shard: ShardId,
    pub(super) state: Arc<dyn State>,
    common: Arc<Common>,
    /// Held while rows are modified, and while a snapshot needs them to be stable.
    pub(super) applied: AsyncMutex<Applied>,
    /// Held while a snapshot is written, adopted or installed. Locked before `applied`.
    pub(super) snapshot_lock: AsyncMutex<()>,
    /// [`types::owner_term`] of the last applied entry.
    applied_term: AtomicU64,
    applied_index: AtomicU64,
    /// Publishes the applied index. Outlives the group.
    applied_tx: watch::Sender<u64>,
    /// Bytes of batches applied since the last snapshot.
    pub(super) bytes_since_snapshot: AtomicU64,
    pub(super) snapshot: Mutex<Option<StoredSnapshot>>,
    /// The latest snapshot was taken for openraft, which is about to ask for it.
    pub(super) is_snapshot_prepared: AtomicBool,
    quarantine_reason: OnceLock<String>,
    /// The group has stopped; written under the lock of `applied`.
    pub(super) closed: AtomicBool,
}

/// Apply and snapshot progress of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Progress {
    /// Index of the last applied entry.
    pub(crate) applied_index: u64,
    /// Index of the last entry in the latest snapshot.
    pub(crate) snapshot_index: Option<u64>,
    /// Bytes of batches applied since.
    pub(crate) bytes_since_snapshot: u64,
}

impl Machine {
    /// Creates a machine at the recovered position.
    pub(crate) fn new(
        shard: ShardId,
        state: Arc<dyn State>,
        common: Arc<Common>,
        applied: Applied,
        snapshot: Option<Snapshot>,
        applied_tx: watch::Sender<u64>,
    ) -> Result<Self, Damage> {
        let snapshot = snapshot
            .map(|snapshot| Ok::<_, Damage>((snapshot_meta(&snapshot.mark)?, snapshot)))
            .transpose()?;

        let machine = Self {
            shard,
            state,
            common,
            snapshot_lock: AsyncMutex::new(()),
            applied_term: AtomicU64::new(0),
            applied_index: AtomicU64::new(0),
            applied_tx,
            bytes_since_snapshot: AtomicU64::new(0),
            snapshot: Mutex::new(snapshot),
            is_snapshot_prepared: AtomicBool::new(false),
            quarantine_reason: OnceLock::new(),
            closed: AtomicBool::new(false),
            applied: AsyncMutex::new(Applied::default()),
        };

        machine.publish_applied(applied.id);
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

    pub(crate) fn progress(&self) -> Progress {
        let snapshot = self.snapshot.lock();
        Progress {
            applied_index: self.applied_index.load(Ordering::Acquire),
            snapshot_index: snapshot
                .as_ref()
                .and_then(|(meta, _)| meta.last_log_id)
                .map(|id| id.index),
            bytes_since_snapshot: self.bytes_since_snapshot.load(Ordering::Relaxed),
        }
    }

    /// The quarantine reason, if any.
    pub(crate) fn quarantined(&self) -> Option<String> {
        self.quarantine_reason.get().cloned()
    }

    pub(crate) fn is_quarantined(&self) -> bool {
        self.quarantine_reason.get().is_some()
    }

    /// Quarantines the shard. The first reason is kept.
    pub(crate) fn quarantine(&self, detail: String) {
        if self.quarantine_reason.get().is_none() {
            tracing::error!(shard = %self.shard, %detail, "shard quarantined");
        }
        self.quarantine_reason.get_or_init(|| detail);
    }

    /// Waits for a running apply and blocks further ones. openraft's worker can briefly outlive its
    /// group, and the caller is about to change the rows.
    pub(crate) async fn close(&self) {
        let _snapshot_guard = self.snapshot_lock.lock().await;
        let applied = self.applied.lock().await;
        self.closed.store(true, Ordering::Release);
        drop(applied);
    }

    /// Makes the state durable and writes a snapshot of it. Applies wait only until the state has pinned its rows.
    ///
    /// Takes a snapshot. Returns the lowest applied mark that a restart can expect to find.
    pub(crate) async fn take_snapshot(&self) -> Result<AppliedMark, StateError> {
        let shard = self.shard;
        // Without the lock: this syncs the rows of all shards and may take long.
        let mark = self.blocking(move |state| state.checkpoint(shard)).await?;

        // An apply on a full disk holds the lock until space is free, and the caller may be the
        // task that recovers from that.
        let locks = async { (self.snapshot_lock.lock().await, self.applied.lock().await) };
        let locks = tokio::time::timeout(APPLY_LOCK_TIMEOUT, locks).await;
        let (_snapshot_guard, applied) = locks.map_err(|_elapsed| StateError::Full)?;
        let covered_bytes = self.bytes_since_snapshot.load(Ordering::Relaxed);

        let (pinned_tx, pinned_rx) = oneshot::channel::<()>();
        let write =
            self.blocking(move |state| state.snapshot_online(shard, Box::new(|| drop(pinned_tx))));
        let release = async move {
            // The sender is dropped when the rows are pinned, or when the snapshot fails.
            let _dropped = pinned_rx.await;
            drop(applied);
        };
        let (snapshot, ()) = tokio::join!(write, release);
        let snapshot = snapshot?;

        let meta = snapshot_meta(&snapshot.mark)
            .map_err(|damage| StateError::Io(format!("a snapshot just written: {damage}")))?;
        self.bytes_since_snapshot
            .fetch_sub(covered_bytes, Ordering::Relaxed);
        *self.snapshot.lock() = Some((meta, snapshot));
        Ok(mark)
    }

    /// Adopts and restores a received snapshot, retrying while the disk is full. [`super::recover`]
    /// completes this after a crash.
    pub(super) async fn install(&self, received: Snapshot) -> Result<Snapshot, StateError> {
        let stored = self
            .retry_while_full(move |state| state.adopt(&received))
            .await?;
        let snapshot = stored.clone();
        self.retry_while_full(move |state| state.restore(&snapshot))
            .await?;
        Ok(stored)
    }

    /// Stores a received snapshot as the latest if it is newer, without restoring it. openraft
    /// purges the log before the install, so recovery needs the snapshot after a crash in between.
    pub(super) async fn adopt(&self, received: Snapshot) -> Result<Snapshot, StateError> {
        let _snapshot_guard = self.snapshot_lock.lock().await;
        let applied = self.applied.lock().await;
        let applied_index = applied.id.map(|id| id.index);
        let snapshot_index = self.progress().snapshot_index;
        if applied_index.max(snapshot_index) >= Some(received.mark.index) {
            return Ok(received);
        }
        self.blocking(move |state| state.adopt(&received)).await
    }

    /// Retries `work` while the disk is full, until the group stops.
    async fn retry_while_full<T: Send + 'static>(
        &self,
        work: impl Fn(&dyn State) -> Result<T, StateError> + Send + Sync + 'static,
    ) -> Result<T, StateError> {
        let work = Arc::new(work);
        loop {
            let work = Arc::clone(&work);
            match self.blocking(move |state| work(state)).await {
                Err(StateError::Full) if !self.is_stopping() => {
                    tokio::time::sleep(DISK_FULL_RETRY_DELAY).await;
                },
                result => return result,
            }
        }
    }

    /// Returns `true` during shutdown, when failures do not indicate damage.
    pub(super) fn is_stopping(&self) -> bool {
        self.common.stopping.load(Ordering::Acquire)
    }

    /// [`Machine::take_snapshot`], which waits while the disk is full or a leader's snapshot is being installed.
    pub(super) async fn take_snapshot_with_retry(&self) -> Result<AppliedMark, StateError> {
        loop {
            match self.take_snapshot().await {
                Err(StateError::Full | StateError::Snapshot { .. }) if !self.is_stopping() => {
                    tokio::time::sleep(DISK_FULL_RETRY_DELAY).await;
                },
                result => return result,
            }
        }
    }

    /// The latest snapshot.
    pub(crate) fn latest_snapshot(&self) -> Option<Snapshot> {
        let latest = self.snapshot.lock();
        latest.as_ref().map(|(_, snapshot)| snapshot.clone())
    }

    /// Makes openraft's next snapshot request reuse the latest snapshot.
    pub(crate) fn prepare(&self) {
        self.is_snapshot_prepared.store(true, Ordering::Release);
    }

    pub(super) fn publish_applied(&self, id: Option<EntryId>) {
        if let Some(id) = id {
            self.applied_index.store(id.index, Ordering::Release);
            self.applied_term
                .store(types::owner_term(id.leader_id), Ordering::Release);
            self.common.recent_entries.lock().trim_applied(id.index);
            self.applied_tx.send_replace(id.index);
        }
    }

    pub(crate) fn shard(&self) -> ShardId {
        self.shard
    }

    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn State) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, StateError> {
        let state = Arc::clone(&self.state);
        umbel_storage::spawn_blocking(move || work(state.as_ref()))
            .await
            .unwrap_or_else(|error| Err(StateError::Io(format!("state task ended: {error}"))))
    }

    /// Applies writes and stores the applied position, retrying while the disk is full.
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
        match self.state.try_apply(shard, index, &meta, &writes) {
            None | Some(Err(StateError::Full)) => {
                self.retry_while_full(move |state| state.apply(shard, index, &meta, &writes))
                    .await
            },
            Some(result) => result,
        }
    }
}

/// Builds openraft's snapshot metadata.
pub(super) fn snapshot_meta(
    mark: &AppliedMark,
) -> Result<SnapshotMeta<u64, openraft::EmptyNode>, Damage> {
    let applied = Applied::decode(&mark.meta)
        .map_err(|error| Damage::new(format!("snapshot at index {}: {error}", mark.index)))?;
    let snapshot_id = applied.id.map_or_default(|id| id.to_string());
    Ok(SnapshotMeta {
        last_log_id: applied.id,
        last_membership: applied.members,
        snapshot_id,
    })
}
