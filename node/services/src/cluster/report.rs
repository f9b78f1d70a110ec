//! What a node tells about itself when an operator asks. The types are the wire between nodes: new variants and fields go
//! to the end, and a change of shape is a new variant.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use umbel_cluster::{ClockOffset, Health, Members, Role, ShardStatus};
use umbel_core::{
    ids::{NodeId, ShardId, Term},
    time::Timestamp,
};

/// A node in its own words.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    /// Its release.
    pub version: String,
    /// When its process was started.
    pub started_at: Timestamp,
    /// Clients connected to it.
    pub connections: u64,
    /// Its copies of shards, the meta group among them.
    pub copies: Vec<CopyReport>,
    /// What is wrong with it as a whole, in words.
    pub ailments: Vec<String>,
}

/// What a node says whose disk takes no writes. Others know it by these words, so they stay as they are.
const FULL: &str = "its disk is full, or rejects writes for the reason that its `/readyz` gives: \
                    free disk space, and it resumes automatically; meanwhile other nodes own its \
                    shards if they have room";

impl Report {
    /// Whether its disk takes no writes.
    pub(super) fn is_full(&self) -> bool {
        self.ailments.iter().any(|ailment| ailment == FULL)
    }
}

/// What is wrong with a disk, in words.
pub(super) fn ailments(disk: Health) -> Vec<String> {
    let sync_ms = disk.pace.usual.as_millis();
    let slow = format!(
        "its disk is slow (a sync takes {sync_ms} ms): its shards move to faster nodes, if there are any"
    );
    let found = [(disk.full, FULL.to_owned()), (disk.pace.is_slow, slow)];
    let found = found.into_iter().filter(|(is_so, _)| *is_so);
    found.map(|(_, words)| words).collect()
}

/// What is wrong with a clock, in words: the one it is furthest from.
pub(super) fn clock_ailment(furthest: ClockOffset) -> String {
    format!(
        "its clock is {} that of node {}: times in shadows and logs are wrong, and certificates \
         and logins are accepted too early or too long; set it with chrony or NTP",
        distance(-furthest.ahead_ms),
        furthest.node
    )
}

/// How far one clock is from another, in words that are followed by the other.
pub fn distance(ahead_ms: i64) -> String {
    let (tenths, side) = (
        ahead_ms.unsigned_abs() / 100,
        if ahead_ms < 0 { "behind" } else { "ahead of" },
    );
    format!("{}.{} s {side}", tenths / 10, tenths % 10)
}

/// A copy of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CopyReport {
    /// Of which shard.
    pub shard: ShardId,
    /// The word for what the node is in the shard's group.
    pub role: String,
    /// The term in which the node owns the shard and serves.
    pub term: Option<Term>,
    /// Last entry applied.
    pub applied: u64,
    /// Last entry in the log.
    pub last_log: Option<u64>,
    /// Why it serves nothing, if so.
    pub damage: Option<String>,
    /// Who votes and who only listens, as this copy knows it.
    pub members: Option<(Vec<NodeId>, Vec<NodeId>)>,
}

impl CopyReport {
    /// From what the shards of this node say.
    pub(crate) fn new(status: ShardStatus, members: Option<Members>) -> Self {
        let list = |nodes: BTreeSet<NodeId>| nodes.into_iter().collect();
        Self {
            shard: status.shard,
            role: status.role.as_str().to_owned(),
            term: status.term,
            applied: status.applied,
            last_log: status.last_log,
            damage: status.quarantined,
            members: members.map(|members| (list(members.voters), list(members.learners))),
        }
    }

    /// Whether it takes part in its group.
    pub(super) fn is_running(&self) -> bool {
        self.damage.is_none() && self.role != Role::Stopped.as_str()
    }

    /// Whether it says that it owns the shard, serving or not yet.
    pub(super) fn is_leader(&self) -> bool {
        self.role == Role::Owner.as_str()
    }
}
