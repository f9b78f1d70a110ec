//! Recovery from a full disk, or from an unreadable page, without a restart.
//!
//! sled stops working after a rejected write, so the store is reopened once space is free. As after
//! a crash, unflushed rows are lost but remain in the log. Shards that lost nothing continue
//! immediately. The others reject reads and writes until their log is replayed.

use std::{fs, sync::atomic::Ordering, thread, time::Duration};

use umbel_core::ids::ShardId;

use super::{
    StateOptions, StateStore,
    check::Loaded,
    open::{CheckedStore, is_in_use, move_damaged_store, open_rows},
    rewrite::Directories,
};
use crate::{
    space::WritePurpose,
    state::{State as _, StateError},
};

/// Time to wait for in-flight calls. On timeout, reopening is retried later.
const QUIESCE_TIMEOUT: Duration = Duration::from_secs(5);
/// The old store's last threads hold its lock for a moment.
const UNLOCK_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

impl StateStore {
    /// Reopens a stalled store if there is free space. Returns the shards that need a replay.
    pub(super) fn reopen(&self) -> Vec<ShardId> {
        if !self.is_stalled() || !self.space.admits(WritePurpose::Replication) {
            return Vec::new();
        }

        // Fence all shards, so that no call sees rows that differ from the applied position.
        for shard in &self.shards {
            shard.set_behind(true);
        }
        let Some(mut rows) = self.rows.try_write_for(QUIESCE_TIMEOUT) else {
            tracing::warn!("cannot reopen the state store yet: it is in use");
            return Vec::new();
        };

        drop(rows.take());
        match self.open_when_unlocked() {
            Ok((reopened, recovered)) => {
                *rows = Some(reopened);
                drop(rows);
                self.needs_full_check.store(false, Ordering::Release);
                self.adopt_recovered(recovered)
            },
            Err(error) => {
                tracing::error!(%error, "cannot reopen the state store yet");
                Vec::new()
            },
        }
    }

    fn open_when_unlocked(&self) -> Result<CheckedStore, StateError> {
        let options = StateOptions {
            defers_verification: false,
            ..self.options.clone()
        };
        let mut waited = Duration::ZERO;
        loop {
            match open_rows(&options, &self.space) {
                Err(StateError::Io(reason)) if is_in_use(&reason) => {
                    if waited >= UNLOCK_TIMEOUT {
                        // A thread of the old store is stuck forever on the rejected write and
                        // keeps its files locked.
                        let moved_to = Directories::find(&self.options.dir)
                            .and_then(|dirs| move_damaged_store(&self.options.dir, &dirs.active))
                            .map_err(|error| StateError::Io(error.to_string()))?;
                        tracing::warn!(
                            "the state store is still locked: rebuilding it from snapshots and the Raft log"
                        );
                        if let Err(error) = fs::remove_dir_all(&moved_to) {
                            let moved_to = moved_to.display();
                            tracing::warn!(%error, aside = %moved_to, "cannot delete the old state store, which still uses disk space");
                        }
                    }
                    waited += RETRY_INTERVAL;
                    thread::park_timeout(RETRY_INTERVAL);
                },
                result => return result,
            }
        }
    }

    /// Adopts the recovered positions and returns the shards that lost rows.
    fn adopt_recovered(&self, recovered: Vec<Result<Loaded, String>>) -> Vec<ShardId> {
        let mut lagging_shards = Vec::new();
        for (index, (shard, loaded)) in self.shards.iter().zip(recovered).enumerate() {
            let id = self.id_at(index);
            let mark = shard.applied.lock().mark.clone();
            // Another reopening would find nothing new.
            shard.unverified_tables.store(0, Ordering::Release);
            if !shard.is_damaged() && loaded.as_ref().is_ok_and(|loaded| loaded.mark == mark) {
                shard.set_behind(false);
            } else {
                self.adopt_loaded(id, shard, loaded);
                lagging_shards.push(id);
            }
        }

        tracing::info!(behind = lagging_shards.len(), "reopened the state store");
        lagging_shards
    }
}
