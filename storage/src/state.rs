//! State machine storage: the rows of every shard, applied from the log and rebuilt from it after
//! corruption.
//!
//! `store` implements this interface on disk, and [`crate::memory::MemoryState`] in memory.

use std::fmt;

use serde::{Deserialize, Serialize};
use thiserror::Error;
use umbel_core::ids::ShardId;

use crate::{
    snapshot::Snapshot,
    table::{Operation, Pairs, ReadError, Table, Write},
};

/// Order-independent 128-bit sum over the rows of a shard. Equal rows have equal digests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Digest(pub u128);

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// The applied position of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppliedMark {
    /// Index of the last applied entry; 0 before the first.
    pub index: u64,
    /// Digest of the rows at `index`.
    pub digest: Digest,
    /// Opaque caller metadata: log ID and membership.
    pub meta: Vec<u8>,
}

/// A failed state store operation.
#[derive(Clone, Debug, Error)]
pub enum StateError {
    /// The shard is damaged: it serves nothing until it is restored or dropped.
    #[error("shard {shard} is damaged: {detail}")]
    Damaged { shard: ShardId, detail: String },
    /// The snapshot is corrupt or belongs to another shard. The state is unchanged.
    #[error("snapshot of shard {shard}: {detail}")]
    Snapshot { shard: ShardId, detail: String },
    /// The disk is full. The shard may hold part of a batch; applying it again completes it.
    #[error("the disk is full")]
    Full,
    /// The store failed. The shard may hold part of a batch; applying it again completes it.
    #[error("state store: {0}")]
    Io(String),
}

/// Integrity status of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Health {
    /// All records and the digest were valid at the last check.
    Intact,
    /// The shard is corrupt for the given reason and serves no requests.
    Damaged(String),
}

/// Writes that cost about as much as a switch to a blocking thread.
pub(crate) const INLINE_WRITES_MAX: usize = 8;
/// Size limit for such writes, because large pages are synced immediately.
pub(crate) const INLINE_BYTES_MAX: usize = 32 << 10;

pub(crate) fn is_small(writes: &[Write]) -> bool {
    writes.len() <= INLINE_WRITES_MAX
        && changed_bytes(writes).is_some_and(|bytes| bytes <= INLINE_BYTES_MAX)
}

/// Returns `None` for the deletion of a prefix, whose size is unknown.
pub(crate) fn changed_bytes(writes: &[Write]) -> Option<usize> {
    let size_of_write = |write: &Write| match &write.operation {
        Operation::Put(value) => Some(write.key.len() + value.len()),
        Operation::Delete => Some(write.key.len()),
        Operation::DeletePrefix => None,
    };
    writes.iter().map(size_of_write).sum()
}

/// Rows of the shards of one node.
///
/// Replay is idempotent: reapplying entries in order from any index at or below `applied + 1`
/// yields the same rows. The caller must serialize mutating calls per shard.
pub trait State: Send + Sync + 'static {
    /// The value of a key.
    fn get(&self, shard: ShardId, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError>;

    /// Up to `limit` pairs whose key begins with `prefix` and is greater than `after`, in key order.
    fn scan(
        &self,
        shard: ShardId,
        table: Table,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Pairs, ReadError>;

    /// Applies the writes of the entry at `index`, which may be empty, and stores `index` and
    /// `meta`. Not durable until [`State::checkpoint`]. After a crash, [`State::applied`]
    /// determines where replay starts.
    fn apply(
        &self,
        shard: ShardId,
        index: u64,
        meta: &[u8],
        writes: &[Write],
    ) -> Result<(), StateError>;

    /// Like [`State::apply`], but fast enough for an async task. Returns `None` without a change if
    /// the caller must use `apply` on a blocking thread.
    fn try_apply(
        &self,
        shard: ShardId,
        index: u64,
        meta: &[u8],
        writes: &[Write],
    ) -> Option<Result<(), StateError>> {
        is_small(writes).then(|| self.apply(shard, index, meta, writes))
    }

    /// Returns the applied position, or the default for an unused shard.
    fn applied(&self, shard: ShardId) -> Result<AppliedMark, StateError>;

    /// Makes the shard durable and returns its position. The caller stores it in the
    /// log ([`crate::log::Meta::Checkpoint`]). Takes tens of milliseconds.
    fn checkpoint(&self, shard: ShardId) -> Result<AppliedMark, StateError>;

    /// Stores the rows that [`State::try_apply`] has kept in memory, for all shards, and deletes
    /// obsolete files. The rows are not durable yet.
    fn flush(&self) {}

    /// Writes a durable snapshot that replaces the shard's previous one. The caller must not call
    /// `apply` on the shard meanwhile. Slow: reads the whole shard.
    fn snapshot(&self, shard: ShardId) -> Result<Snapshot, StateError>;

    /// Like [`State::snapshot`], but the caller may apply again as soon as `on_pinned` was called.
    /// The snapshot holds the rows of that moment.
    fn snapshot_online(
        &self,
        shard: ShardId,
        on_pinned: Box<dyn FnOnce() + '_>,
    ) -> Result<Snapshot, StateError> {
        let snapshot = self.snapshot(shard);
        on_pinned();
        snapshot
    }

    /// The shard's latest durable snapshot, if there is one; its bytes are checked when it is read.
    fn latest_snapshot(&self, shard: ShardId) -> Result<Option<Snapshot>, StateError>;

    /// Starts or resumes receiving snapshot `transfer_id` and returns the number of bytes received. Discards
    /// a transfer with another ID. Partial transfers do not survive a restart.
    fn begin_receive(&self, shard: ShardId, transfer_id: u64) -> Result<u64, StateError>;

    /// Appends the next chunk and returns the number of bytes received. Ignores a chunk at any
    /// other offset.
    fn receive(
        &self,
        shard: ShardId,
        transfer_id: u64,
        offset: u64,
        bytes: &[u8],
    ) -> Result<u64, StateError>;

    /// Verifies the received snapshot and stores it durably next to the latest one, until it is
    /// adopted or superseded. Discards it if verification fails.
    fn finish_receive(&self, shard: ShardId, transfer_id: u64) -> Result<Snapshot, StateError>;

    /// Makes a received snapshot the shard's latest, durably.
    fn adopt(&self, received: &Snapshot) -> Result<Snapshot, StateError>;

    /// Receives, verifies and adopts an in-memory snapshot in one call.
    fn receive_snapshot(&self, shard: ShardId, bytes: &[u8]) -> Result<Snapshot, StateError> {
        let transfer_id = u64::from(crc32fast::hash(bytes)) | (1 << 63);
        let received_bytes = self.begin_receive(shard, transfer_id)?;
        let resume_offset = usize::try_from(received_bytes).unwrap_or(usize::MAX);
        self.receive(
            shard,
            transfer_id,
            received_bytes,
            bytes.get(resume_offset..).unwrap_or_default(),
        )?;
        self.adopt(&self.finish_receive(shard, transfer_id)?)
    }

    /// Replaces the shard's rows by the snapshot's; heals a damaged shard. Checks all bytes before it changes any
    /// row. After a crash in the middle the shard is reported damaged.
    fn restore(&self, snapshot: &Snapshot) -> Result<(), StateError>;

    /// Resets the shard to a healthy, empty state. Keeps its snapshot.
    fn drop_shard(&self, shard: ShardId) -> Result<(), StateError>;

    /// Removes the shard's rows, applied position and snapshot when this node no longer hosts it.
    fn erase(&self, shard: ShardId) -> Result<(), StateError>;

    /// Returns the shard's status according to the checks so far.
    fn health(&self, shard: ShardId) -> Health;

    /// Shards that serve nothing because they are damaged.
    fn damaged(&self) -> Vec<ShardId>;

    /// Marks a shard as damaged, for example when an entry cannot be applied or the log is behind
    /// the state.
    fn quarantine(&self, shard: ShardId, detail: &str);

    /// Returns `true` if the store must be reopened, after a full disk or a page that it cannot
    /// read. Cheap.
    fn is_stalled(&self) -> bool {
        false
    }

    /// Reopens a stalled store once there is free space. Returns the shards that lost applied
    /// writes. They reject reads and writes until [`State::begin_replay`]. Slow: reads all rows.
    fn resume(&self) -> Vec<ShardId> {
        Vec::new()
    }

    /// Signals that the shard's log is being replayed from [`State::applied`].
    fn begin_replay(&self, _shard: ShardId) {}

    /// Completes the change log's files, which a power cut can leave behind the applied position.
    /// `entries` yields the writes of the shard's whole log, and is read only if rows are missing.
    /// Marks the shard as damaged if the log lacks them too.
    fn refill(
        &self,
        _shard: ShardId,
        _entries: &mut dyn Iterator<Item = Vec<Write>>,
    ) -> Result<(), StateError> {
        Ok(())
    }

    /// Verifies the next `rows_max` rows, shard by shard, to find corruption in cold data. Returns
    /// `true` when a pass over all shards completes.
    fn scrub(&self, rows_max: usize) -> bool;

    /// Removes the bytes of deleted rows from all files except the latest snapshots. Slow: copies
    /// all rows. Other calls continue meanwhile. A store without files has nothing to do.
    fn rewrite(&self, _is_cancelled: &dyn Fn() -> bool) -> Result<(), StateError> {
        Ok(())
    }

    /// Bytes on disk (or in memory).
    fn size_bytes(&self) -> u64;
}
