//! Bounds the garbage in the state store by copying its live rows to a new store.
//!
//! sled's own garbage collection frees about one segment per flush interval. Its file keeps growing
//! if rows are appended and deleted faster, such as events, or the change log during an upgrade.

use std::{sync::Arc, time::Duration};

use umbel_actors::tasks::{Next, Task, TaskError, TaskHandle};
use umbel_core::ids::ShardId;
use umbel_storage::{
    Table,
    ledger::Ledger as _,
    state::{State as _, StateError},
    store::StateStore,
};

use super::disk::Disk;

const INTERVAL: Duration = Duration::from_mins(5);
/// Allowed size of the store, as a multiple of its live data.
const AMPLIFICATION_MAX: u64 = 8;
/// Additional allowance, so that a small store is never compacted.
const SLACK_BYTES: u64 = 256 << 20;
/// Rows per scan.
const PAGE: usize = 256;

#[derive(Clone)]
struct Compactor {
    state: Arc<StateStore>,
    shard_count: u16,
    slack_bytes: u64,
    /// Live data that the last scan found. It saves further scans until the store has grown.
    scanned_bytes: u64,
    /// Size after the last compaction. It must double before the next, in case the estimate is too low.
    compacted_bytes: u64,
}

pub(super) fn start(disk: &Disk) -> TaskHandle {
    let compactor = Compactor {
        state: Arc::clone(&disk.state),
        shard_count: disk.shards.shards(),
        slack_bytes: SLACK_BYTES,
        scanned_bytes: 0,
        compacted_bytes: 0,
    };
    let task = Task::new("state_compaction").every(INTERVAL).delayed();
    task.spawn(compactor, |compactor| {
        Box::pin(async move {
            // Dropped with this future, so that a long copy does not delay a shutdown.
            let cancel_guard = Arc::new(());
            let weak_guard = Arc::downgrade(&cancel_guard);
            let mut updated = compactor.clone();
            let compact = move || {
                let result = updated.compact_if_due(&|| weak_guard.strong_count() == 0);
                result.map(|_bytes| updated)
            };

            *compactor = tokio::task::spawn_blocking(compact)
                .await?
                .map_err(|error| {
                    TaskError::Failed(format!("cannot compact the state store: {error}"))
                })?;
            Ok(Next::Scheduled)
        })
    })
}

impl Compactor {
    /// Returns the new size if it compacted the store.
    fn compact_if_due(
        &mut self,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<Option<u64>, StateError> {
        let bytes_before = self.state.size_bytes();
        let live_bytes_min = bytes_before.saturating_sub(self.slack_bytes) / AMPLIFICATION_MAX;
        if bytes_before <= 2 * self.compacted_bytes
            || self.state.snapshot_bytes().max(self.scanned_bytes) >= live_bytes_min
        {
            return Ok(None);
        }

        // The snapshots of a growing store lack most of its rows, and a copy costs far more than a scan.
        self.scanned_bytes = self.scan_live_bytes(2 * live_bytes_min, is_cancelled);
        if self.scanned_bytes >= live_bytes_min {
            return Ok(None);
        }

        self.state.rewrite(is_cancelled)?;
        let bytes_after = self.state.size_bytes();
        tracing::info!(bytes_before, bytes_after, "compacted the state store");
        self.compacted_bytes = bytes_after;
        Ok(Some(bytes_after))
    }

    /// Adds up the rows until they reach `bytes_max`. Omits shards that cannot be read.
    fn scan_live_bytes(&self, bytes_max: u64, is_cancelled: &dyn Fn() -> bool) -> u64 {
        let mut bytes = 0;
        for shard in (0..self.shard_count).map(ShardId) {
            for table in Table::ALL {
                let mut after: Option<Vec<u8>> = None;
                while bytes < bytes_max
                    && !is_cancelled()
                    && let Ok(page) = self.state.scan(shard, table, &[], after.as_deref(), PAGE)
                    && !page.is_empty()
                {
                    for (key, value) in page {
                        bytes += (key.len() + value.len()) as u64;
                        after = Some(key);
                    }
                }
            }
        }
        bytes
    }
}

#[cfg(test)]
mod tests {

    use umbel_storage::{store::StateOptions, table::Write};

    use super::*;

    #[test]
    fn a_store_is_compacted_once_it_is_mostly_garbage() {
        let folder = tempfile::tempdir().unwrap();
        let state = Arc::new(StateStore::open(&StateOptions::new(folder.path(), 1)).unwrap());
        let compactor = Compactor {
            state: Arc::clone(&state),
            shard_count: 1,
            slack_bytes: 0,
            scanned_bytes: 0,
            compacted_bytes: 0,
        };
        let shard = ShardId(0);
        let put = |key: u16| Write::put(Table::Queue, key.to_be_bytes(), vec![7; 2_000]);
        let delete = |key: u16| Write::delete(Table::Queue, key.to_be_bytes());
        let apply = |index, writes: Vec<Write>| {
            state.apply(shard, index, b"", &writes).unwrap();
            state.checkpoint(shard).unwrap();
        };
        let compact = || compactor.clone().compact_if_due(&|| false).unwrap();

        apply(1, (0..2_000).map(put).collect());
        assert_eq!(compact(), None, "rows without a snapshot are not garbage");
        state.snapshot(shard).unwrap();
        assert_eq!(compact(), None);

        apply(2, (1..2_000).map(delete).collect());
        state.snapshot(shard).unwrap();

        assert!(compact().unwrap() < 1 << 20);
        assert!(state.get(shard, Table::Queue, &[0, 0]).unwrap().is_some());
    }
}
