//! Raft log storage: entries and metadata of many groups. It is the source of truth after a
//! restart.
//!
//! [`Log`] implements [`GroupLog`] on disk, and [`crate::memory::MemoryLog`] in memory. Entries are
//! opaque bytes at consecutive indexes. The only Raft rule enforced here is that a log has no gaps.

mod disk;
mod entry;
mod file_system;
mod files;
mod high_water;
mod open;
mod queue;
mod raft_log;
mod reader;
mod rewritten;
mod sync_latency;
mod view;
mod writer;

use std::{fmt, ops::Range, time::Duration};

use bytes::Bytes;
use thiserror::Error;
use umbel_core::ids::ShardId;

pub use open::OpenError;
pub use queue::FatalHandler;
pub use raft_log::{Log, LogOptions};
pub(crate) use view::find_gap;

use crate::space::WritePurpose;

/// A Raft group of this node. The shard groups use their shard's number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId(pub u64);

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match u16::try_from(self.0) {
            Ok(shard) => fmt::Display::fmt(&ShardId(shard), f),
            Err(_) => fmt::Display::fmt(&self.0, f),
        }
    }
}

/// Key of a group's metadata value. The discriminant is part of the disk format and is never
/// reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, strum::EnumIter)]
#[repr(u8)]
pub enum Meta {
    Vote = 1,
    /// The log id of the last purged entry; written by [`GroupLog::purge`].
    Purged = 2,
    /// The log id up to which the group committed.
    Committed = 3,
    /// The last checkpoint of the state store (a [`crate::state::AppliedMark`]).
    Checkpoint = 4,
    /// Node-wide: the number of process starts.
    BootCount = 5,
    /// The reason why this replica may not vote yet.
    Probation = 6,
    /// Node-wide: the latest boot number seen from each peer.
    PeerBoots = 7,
}

/// A failed log operation.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LogError {
    /// The disk is full. Neither this request nor later in-flight requests were written.
    #[error("the disk is full")]
    Full,
    /// The log failed permanently and the node is stopping. The request may or may not be on disk.
    #[error("the log failed: {0}")]
    Failed(String),
    /// An entry or value on disk is corrupt.
    #[error("the log of group {group} is damaged: {detail}")]
    Damaged { group: GroupId, detail: String },
    /// The request breaks the order of indexes: nothing was written.
    #[error("group {group}: index {index} does not follow {last}")]
    Gap {
        group: GroupId,
        index: u64,
        last: u64,
    },
}

/// Recent fsync latency of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyncStats {
    /// Average sync duration. Zero if there was no recent sync.
    pub average: Duration,
    /// Syncs have been slow for so long that other nodes should take over the shards.
    pub is_slow: bool,
}

/// Called once, from the log's own thread, when a request is on disk or failed. Must not block.
pub type WriteCallback = Box<dyn FnOnce(Result<(), LogError>) + Send>;

/// Entries and metadata of the groups of one node.
///
/// Requests of all groups form one queue; a request is durable when its `done` is called with `Ok`, and then all
/// requests made before it are too. Reads see requests at once, durable or not. After a crash a group's log is what
/// was durable, plus possibly some of what was requested later, in order, without holes.
pub trait GroupLog: Send + Sync + 'static {
    /// The indexes present: `first..last + 1`; empty (`start == end`) when the group has no entry.
    fn range(&self, group: GroupId) -> Range<u64>;

    /// Reads consecutive entries from the start of `range`. Stops at the end of the log or at
    /// `bytes_max`, but always includes the first entry.
    fn read(
        &self,
        group: GroupId,
        range: Range<u64>,
        bytes_max: usize,
    ) -> Result<Vec<(u64, Bytes)>, LogError>;

    /// Appends entries with consecutive indexes. They have to follow the last index; an empty log begins anywhere.
    /// Blocks only when the queue of the whole node is full.
    fn append(&self, group: GroupId, entries: Vec<(u64, Bytes)>, callback: WriteCallback);

    /// Removes the entries from index `from_index` on, itself included.
    fn truncate(&self, group: GroupId, from_index: u64, callback: WriteCallback);

    /// Atomically removes the entries up to and including `last_index` and sets [`Meta::Purged`].
    fn purge(&self, group: GroupId, last_index: u64, purge_meta: Bytes, callback: WriteCallback);

    /// The value last set.
    fn meta(&self, group: GroupId, key: Meta) -> Option<Bytes>;

    /// Sets a value.
    fn set_meta(&self, group: GroupId, key: Meta, value: Bytes, callback: WriteCallback);

    /// Returns `true` if the operator accepted the loss of the log's tail.
    fn is_loss_accepted(&self) -> bool {
        false
    }

    /// Removes all entries and metadata of a group.
    fn remove(&self, group: GroupId, callback: WriteCallback);

    /// Checks that new proposals are allowed. Shorthand for [`GroupLog::admits`] with a command.
    fn admit(&self) -> Result<(), LogError> {
        self.admits(WritePurpose::Command)
    }

    /// Checks that there is disk space for `purpose`. Returns [`LogError::Full`] until space is
    /// freed, and [`LogError::Failed`] after a permanent failure. The check is cheap and advisory:
    /// other methods do not enforce it, so votes still get through.
    fn admits(&self, purpose: WritePurpose) -> Result<(), LogError>;

    /// Returns the recent sync latency. Cheap. Poll it periodically to detect a hung sync.
    fn sync_stats(&self) -> SyncStats;

    /// Reports how long a commit took. While commits mostly wait for something other than the disk,
    /// such as a saturated CPU, the log syncs less often.
    fn observe_commit(&self, _latency: Duration) {}

    /// Removes the bytes of purged entries from the files. Slow: copies all other entries. Requests
    /// continue meanwhile. A log without files has nothing to do.
    fn rewrite(&self) -> Result<(), LogError> {
        Ok(())
    }

    /// Groups that hold back disk space and should snapshot and purge.
    fn groups_to_purge(&self) -> Vec<GroupId>;
}

#[cfg(test)]
mod tests;
