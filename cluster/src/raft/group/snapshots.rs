//! Snapshots and log compaction of a running group.

use std::{fmt, sync::atomic::Ordering, time::Duration};

use tokio::{sync::oneshot, time::timeout};
use umbel_storage::{crash, log::Meta, snapshot::Snapshot};

use super::{Group, stopped};
use crate::raft::{Damage, recover::Checkpoint};

/// Time to wait for openraft to register a snapshot. On timeout, the next snapshot purges the log.
const PURGE_TIMEOUT: Duration = Duration::from_secs(5);
const COMPACTION_TIMEOUT: Duration = Duration::from_mins(10);

impl Group {
    /// Takes a snapshot, stores the checkpoint and purges the log, keeping a tail for lagging
    /// peers. `purge_all` keeps only the minimum tail.
    pub(crate) async fn snapshot(&self, purge_all: bool) -> Result<(), Damage> {
        let tail_entries = self.retained_entries(purge_all);
        let to_damage = |operation: &str, error: &dyn fmt::Display| {
            Damage::new(format!("{operation} of shard {}: {error}", self.id))
        };

        let mark = self
            .machine
            .take_snapshot()
            .await
            .map_err(|error| to_damage("snapshot", &error))?;
        let mark = Checkpoint::from_mark(&mark)
            .encode()
            .map_err(|error| to_damage("mark", &error))?;

        crash::point("checkpoint.before");
        let (sender, receiver) = oneshot::channel();
        self.log.set_meta(
            self.id,
            Meta::Checkpoint,
            mark.into(),
            Box::new(move |outcome| drop(sender.send(outcome))),
        );
        match receiver.await {
            Ok(Ok(())) => {},
            Ok(Err(error)) => return Err(to_damage("checkpoint mark", &error)),
            Err(error) => return Err(to_damage("checkpoint mark", &error)),
        }
        crash::point("checkpoint.saved");

        self.machine.prepare();
        self.raft
            .trigger()
            .snapshot()
            .await
            .map_err(|error| stopped(&self.machine, &error))?;
        match tail_entries {
            Some(tail_entries) => self.purge_keeping(tail_entries).await,
            None => Ok(()),
        }
    }

    /// Purges the entries before the last applied one. Returns `true` once that is durable.
    pub(crate) async fn compact_log(&self) -> bool {
        let applied_index = self.machine.progress().applied_index;
        let Some(purge_index) = applied_index.checked_sub(1) else {
            return true;
        };

        let compaction = async {
            let mut metrics = self.raft.data_metrics();
            // The maintenance task takes the snapshot, so that it does not overlap with a rebuild.
            let is_stale = metrics
                .borrow()
                .snapshot
                .is_none_or(|id| id.index < applied_index);
            self.snapshot_requested.fetch_or(is_stale, Ordering::AcqRel);
            let snapshot_ready = metrics
                .wait_for(|metrics| metrics.snapshot.is_some_and(|id| id.index >= applied_index));
            if snapshot_ready.await.is_err() {
                return false;
            }

            if self.raft.trigger().purge_log(purge_index).await.is_err() {
                return false;
            }
            let purged = metrics
                .wait_for(|metrics| metrics.purged.is_some_and(|id| id.index >= purge_index));
            purged.await.is_ok()
        };
        timeout(COMPACTION_TIMEOUT, compaction)
            .await
            .unwrap_or(false)
    }

    pub(crate) fn take_snapshot_request(&self) -> bool {
        self.snapshot_requested.swap(false, Ordering::AcqRel)
    }

    /// Size of the latest snapshot. Zero if there is none, or if it is unreadable.
    pub(crate) async fn snapshot_bytes(&self) -> u64 {
        let latest = self.machine.latest_snapshot();
        let size = umbel_storage::spawn_blocking(move || Some(latest?.source().ok()?.length()));
        size.await.ok().flatten().unwrap_or(0)
    }

    /// Number of entries to keep, if below openraft's own setting.
    fn retained_entries(&self, purge_all: bool) -> Option<u64> {
        let policy = self.config.snapshots;
        self.mux.as_ref()?;
        if purge_all {
            return Some(policy.tail_entries);
        }

        let progress = self.machine.progress();
        let entry_count = progress
            .applied_index
            .saturating_sub(progress.snapshot_index.unwrap_or(0));
        let bytes_per_entry = progress.bytes_since_snapshot / entry_count.max(1);
        let tail_entries = policy.peer_tail_bytes.checked_div(bytes_per_entry)?;
        (tail_entries < policy.peer_tail_entries).then_some(tail_entries.max(policy.tail_entries))
    }

    /// Purges the log up to `tail_entries` entries before the new snapshot.
    async fn purge_keeping(&self, tail_entries: u64) -> Result<(), Damage> {
        let Some(snapshot_index) = self.machine.progress().snapshot_index else {
            return Ok(());
        };

        let mut metrics = self.raft.data_metrics();
        let snapshot_ready = metrics.wait_for(|metrics| {
            metrics
                .snapshot
                .is_some_and(|id| id.index >= snapshot_index)
        });
        if timeout(PURGE_TIMEOUT, snapshot_ready).await.is_err() {
            return Ok(());
        }

        let Some(purge_index) = snapshot_index.checked_sub(tail_entries) else {
            return Ok(());
        };
        self.raft
            .trigger()
            .purge_log(purge_index)
            .await
            .map_err(|error| stopped(&self.machine, &error))
    }

    /// Takes a durable snapshot without notifying openraft, so the log is not purged.
    pub(crate) async fn export_snapshot(&self) -> Result<Snapshot, Damage> {
        let result = self.machine.take_snapshot().await;
        result.map_err(|error| Damage::new(format!("snapshot of shard {}: {error}", self.id)))?;
        let latest = self.machine.latest_snapshot();
        latest.ok_or_else(|| Damage::new("the snapshot is gone".to_owned()))
    }
}
