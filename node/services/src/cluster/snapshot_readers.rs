//! Chunked reads of snapshots of this node's shards and history files.

use std::{
    collections::BTreeMap,
    io::{Cursor, Read},
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use umbel_cluster::Shards;
use umbel_core::ids::ShardId;
use umbel_storage::{Table, snapshot};

use super::{ClusterService, rpc::NodeRpc};

/// Chunk size. A few chunks saturate the link, but one does not delay urgent traffic for long.
const CHUNK_BYTES: usize = 512 << 10;
/// Snapshots read at the same time. Each holds an open file; a backup reads one after the other.
const OPEN_MAX: usize = 8;
/// Idle time after which a reader is dropped.
const IDLE_TIMEOUT: Duration = Duration::from_mins(1);

/// Handle to an open snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotHandle {
    /// Identifies the snapshot in chunk requests.
    #[serde(rename = "ticket")]
    pub snapshot_id: u64,
    /// Index of the last log entry in the snapshot.
    pub index: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotChunk {
    pub bytes: Bytes,
    pub is_last: bool,
}

struct OpenSnapshot {
    reader: Box<dyn Read + Send>,
    offset: u64,
    last_used: Instant,
}

/// The snapshots being read.
#[derive(Default)]
pub struct SnapshotReaders {
    snapshots: Mutex<BTreeMap<u64, OpenSnapshot>>,
    next_id: AtomicU64,
}

impl SnapshotReaders {
    /// Takes a snapshot of a shard that this node owns.
    pub(super) async fn open_shard(
        &self,
        shards: &Shards,
        shard: ShardId,
    ) -> Result<SnapshotHandle, String> {
        self.check_capacity()?;
        let snapshot = shards.export_snapshot(shard).await?;
        let reader = snapshot.open().map_err(|error| error.to_string())?;
        Ok(self.open(reader, snapshot.mark.index))
    }

    /// Takes a snapshot of the catalog, if this node leads the meta group. Omits the group's other
    /// state, in particular its keys.
    pub(super) async fn open_catalog(&self, shards: &Shards) -> Result<SnapshotHandle, String> {
        let meta_snapshot = shards.export_snapshot(ShardId::META).await?;
        let index = meta_snapshot.mark.index;
        let extract_catalog =
            move || snapshot::extract_tables(&meta_snapshot, &[Table::Catalog, Table::Revocation]);
        let bytes = tokio::task::spawn_blocking(extract_catalog).await;
        let bytes = bytes.map_err(|panic| panic.to_string())?;
        let bytes = bytes.map_err(|error| error.to_string())?;
        self.evict_idle();
        Ok(self.open(Box::new(Cursor::new(bytes)), index))
    }

    pub(crate) fn check_capacity(&self) -> Result<(), String> {
        self.evict_idle();
        if self.snapshots.lock().len() >= OPEN_MAX {
            return Err("too many backups at once".to_owned());
        }
        Ok(())
    }

    pub(crate) fn open(&self, reader: Box<dyn Read + Send>, index: u64) -> SnapshotHandle {
        let snapshot_id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let snapshot = OpenSnapshot {
            reader,
            offset: 0,
            last_used: Instant::now(),
        };
        self.snapshots.lock().insert(snapshot_id, snapshot);
        SnapshotHandle { snapshot_id, index }
    }

    /// Reads the next chunk. Each chunk is served once, so a reader that loses one must restart.
    pub(super) async fn read_chunk(
        &self,
        snapshot_id: u64,
        offset: u64,
    ) -> Result<SnapshotChunk, String> {
        // Remove the entry during the read, to avoid holding the lock across disk I/O.
        let snapshot = self.snapshots.lock().remove(&snapshot_id);
        let mut snapshot = snapshot.ok_or("this snapshot is not there any more")?;
        if snapshot.offset != offset {
            return Err(format!("{offset} is not the next read offset"));
        }

        let result = tokio::task::spawn_blocking(move || {
            let mut bytes = Vec::with_capacity(CHUNK_BYTES);
            let limit = CHUNK_BYTES as u64;
            let result = snapshot.reader.by_ref().take(limit).read_to_end(&mut bytes);
            result.map(|_| (snapshot, bytes))
        });
        let result = result.await.map_err(|panic| panic.to_string())?;
        let (mut snapshot, bytes) = result.map_err(|error| error.to_string())?;

        let is_last = bytes.len() < CHUNK_BYTES;
        if !is_last {
            snapshot.offset += bytes.len() as u64;
            snapshot.last_used = Instant::now();
            self.snapshots.lock().insert(snapshot_id, snapshot);
        }
        Ok(SnapshotChunk {
            bytes: bytes.into(),
            is_last,
        })
    }

    /// Closes the files of interrupted backups, which frees their disk space.
    pub(super) fn evict_idle(&self) {
        self.snapshots
            .lock()
            .retain(|_, snapshot| snapshot.last_used.elapsed() < IDLE_TIMEOUT);
    }
}

/// Opens a snapshot on the shard's owner, for [`ReadSnapshot`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SnapshotShard(pub(crate) ShardId);

impl NodeRpc for SnapshotShard {
    type Reply = SnapshotHandle;

    async fn handle(self, cluster: &ClusterService) -> Result<Self::Reply, String> {
        cluster
            .0
            .snapshot_readers
            .open_shard(&cluster.0.shards, self.0)
            .await
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadSnapshot {
    #[serde(rename = "ticket")]
    pub(crate) snapshot_id: u64,
    pub(crate) offset: u64,
}

impl NodeRpc for ReadSnapshot {
    type Reply = SnapshotChunk;

    async fn handle(self, cluster: &ClusterService) -> Result<Self::Reply, String> {
        cluster
            .0
            .snapshot_readers
            .read_chunk(self.snapshot_id, self.offset)
            .await
    }
}

/// Opens a snapshot on the leader of the meta group, for [`ReadSnapshot`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SnapshotCatalog;

impl NodeRpc for SnapshotCatalog {
    type Reply = SnapshotHandle;

    async fn handle(self, cluster: &ClusterService) -> Result<Self::Reply, String> {
        cluster
            .0
            .snapshot_readers
            .open_catalog(&cluster.0.shards)
            .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_snapshot_is_read_to_its_end_and_then_forgotten() {
        let cuts = SnapshotReaders::default();
        for length in [0, 1, CHUNK_BYTES, CHUNK_BYTES * 2 + 7] {
            let bytes: Vec<u8> = (0..length)
                .map(|n| u8::try_from(n % 251).unwrap())
                .collect();
            let ticket = cuts
                .open(Box::new(Cursor::new(bytes.clone())), 0)
                .snapshot_id;
            let mut read: Vec<u8> = Vec::new();
            loop {
                let part = cuts.read_chunk(ticket, read.len() as u64).await.unwrap();
                read.extend(&part.bytes);
                if part.is_last {
                    break;
                }
            }
            assert_eq!(read, bytes);
            assert!(cuts.read_chunk(ticket, 0).await.is_err());
        }
    }

    #[tokio::test]
    async fn read_at_a_wrong_offset_fails() {
        let cuts = SnapshotReaders::default();
        let ticket = cuts
            .open(Box::new(Cursor::new(vec![0; CHUNK_BYTES * 2])), 0)
            .snapshot_id;
        cuts.read_chunk(ticket, 0).await.unwrap();
        assert!(cuts.read_chunk(ticket, 0).await.is_err());
    }
}
