//! Bounds the garbage in the state store by copying its live rows to a new store.
//!
//! sled's own garbage collection frees about one segment per flush interval. Its file keeps growing
//! if rows are appended and deleted faster, as in the change log.

use std::{sync::Arc, time::Duration};

use umbel_actors::tasks::{Next, Task, TaskError, TaskHandle};
use umbel_core::cluster::Release;
use umbel_storage::{
    nodes::Nodes,
    state::{State as _, StateError},
    store::StateStore,
};

use super::disk::Disk;

const INTERVAL: Duration = Duration::from_mins(5);
/// Allowed size of the store, as a multiple of its snapshots, which estimate the live data.
const AMPLIFICATION_MAX: u64 = 8;
/// Additional allowance, which covers the rows that no snapshot has yet.
const SLACK_BYTES: u64 = 256 << 20;

#[derive(Clone)]
struct Compactor {
    state: Arc<StateStore>,
    nodes: Arc<dyn Nodes>,
    slack_bytes: u64,
    /// Size after the last compaction. It must double before the next, in case the estimate is too low.
    compacted_bytes: u64,
}

pub(super) fn start(disk: &Disk, nodes: Arc<dyn Nodes>) -> TaskHandle {
    let compactor = Compactor {
        state: Arc::clone(&disk.state),
        nodes,
        slack_bytes: SLACK_BYTES,
        compacted_bytes: 0,
    };
    let task = Task::new("state_compaction").every(INTERVAL).delayed();
    task.spawn(compactor, |compactor| {
        Box::pin(async move {
            // Dropped with this future, so that a long copy does not delay a shutdown.
            let cancel_guard = Arc::new(());
            let weak_guard = Arc::downgrade(&cancel_guard);
            let compactor_copy = compactor.clone();
            let compact = move || compactor_copy.compact_if_due(&|| weak_guard.strong_count() == 0);

            let compacted_bytes = tokio::task::spawn_blocking(compact)
                .await?
                .map_err(|error| {
                    TaskError::Failed(format!("cannot compact the state store: {error}"))
                })?;
            if let Some(bytes) = compacted_bytes {
                compactor.compacted_bytes = bytes;
            }
            Ok(Next::Scheduled)
        })
    })
}

impl Compactor {
    /// Returns the new size if it compacted the store.
    fn compact_if_due(&self, is_cancelled: &dyn Fn() -> bool) -> Result<Option<u64>, StateError> {
        // Release 0.3 would not find the new store after a rollback.
        if self.nodes.oldest_release() < Release::V0_4 {
            return Ok(None);
        }

        let bytes_before = self.state.size_bytes();
        let threshold_bytes = AMPLIFICATION_MAX * self.state.snapshot_bytes() + self.slack_bytes;
        if bytes_before <= threshold_bytes.max(2 * self.compacted_bytes) {
            return Ok(None);
        }

        self.state.rewrite(is_cancelled)?;
        let bytes_after = self.state.size_bytes();
        tracing::info!(bytes_before, bytes_after, "compacted the state store");
        Ok(Some(bytes_after))
    }
}

#[cfg(test)]
mod tests {
    use umbel_core::ids::{NodeId, ShardId};
    use umbel_storage::{
        Boot,
        memory::MemoryNodes,
        store::StateOptions,
        table::{Table, Write},
    };

    use super::*;

    #[test]
    fn a_store_is_compacted_once_it_is_mostly_garbage_and_all_nodes_run_0_4() {
        let folder = tempfile::tempdir().unwrap();
        let state = Arc::new(StateStore::open(&StateOptions::new(folder.path(), 1)).unwrap());
        let nodes = Arc::new(MemoryNodes::new(NodeId(1), Boot(1)));
        let compactor = Compactor {
            state: Arc::clone(&state),
            nodes: Arc::<MemoryNodes>::clone(&nodes),
            slack_bytes: 0,
            compacted_bytes: 0,
        };
        let shard = ShardId(0);
        let put = |key: u16| Write::put(Table::Queue, key.to_be_bytes(), vec![7; 2_000]);
        let delete = |key: u16| Write::delete(Table::Queue, key.to_be_bytes());
        let apply = |index, writes: Vec<Write>| {
            state.apply(shard, index, b"", &writes).unwrap();
            state.checkpoint(shard).unwrap();
            state.snapshot(shard).unwrap();
        };
        let compact = || compactor.compact_if_due(&|| false).unwrap();

        apply(1, (0..2_000).map(put).collect());
        assert_eq!(compact(), None);

        apply(2, (1..2_000).map(delete).collect());
        nodes.set_oldest_release(Release::V0_3);
        assert_eq!(compact(), None);

        nodes.set_oldest_release(Release::V0_4);

        assert!(compact().unwrap() < 1 << 20);
        assert!(state.get(shard, Table::Queue, &[0, 0]).unwrap().is_some());
    }
}
