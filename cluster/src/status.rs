//! Shard status for operators.

use std::fmt;

use umbel_core::ids::{NodeId, ShardId, Term};
use umbel_storage::log::SyncStats;

/// This node's role in a shard's Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Role {
    /// The leader. It serves once it has applied all earlier commits.
    Owner,
    Candidate,
    /// A voting replica.
    Follower,
    /// A non-voting replica.
    Learner,
    /// Its group does not run.
    Stopped,
}

impl Role {
    /// The role in one word.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Disk health of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Health {
    pub is_disk_full: bool,
    /// Recent sync latency.
    pub sync_stats: SyncStats,
}

/// A shard on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardStatus {
    pub shard: ShardId,
    /// The term in which this node owns it and serves.
    pub term: Option<Term>,
    pub role: Role,
    /// The leader heard from within the last lease. It is this node only while a quorum responds.
    pub leader: Option<NodeId>,
    /// Index of the last applied entry.
    pub applied: u64,
    /// Index of the last entry in the log.
    pub last_log: Option<u64>,
    /// Index of the last entry in the latest snapshot.
    pub snapshot: Option<u64>,
    /// Commands waiting to be proposed.
    pub queued: usize,
    /// The replica may have lost data, so it neither votes nor campaigns.
    pub probation: bool,
    /// The quarantine reason, if any.
    pub quarantined: Option<String>,
}
