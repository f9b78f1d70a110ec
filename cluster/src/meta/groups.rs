//! The meta service's interface to the local Raft groups.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::watch;
use umbel_core::{
    cluster::ReplicaState,
    ids::{NodeId, ShardId},
};
use umbel_storage::Ledger;

use crate::{RebuildRequest, link::BoxFuture, status::Health};

/// A group's membership, as seen by one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// During joint consensus, includes the old and the new voters.
    pub voters: BTreeSet<NodeId>,
    pub learners: BTreeSet<NodeId>,
    /// The group is in joint consensus.
    pub joint: bool,
    /// Replicas with little lag. Empty on non-leaders.
    pub caught_up: BTreeSet<NodeId>,
}

/// The Raft groups of a node. Errors are messages for an operator, and the caller retries.
pub trait Groups: Ledger {
    /// The groups that have a replica here, the meta group included.
    fn hosted(&self) -> Vec<ShardId>;
    /// Starts an empty replica that waits for a leader. Idempotent.
    fn host(&self, shard: ShardId) -> BoxFuture<'static, Result<(), String>>;
    /// Stops the replica and erases it.
    fn retire(&self, shard: ShardId) -> BoxFuture<'static, Result<(), String>>;
    /// Makes the last replica of a shard its only voter. Idempotent.
    fn rebuild(&self, request: RebuildRequest) -> BoxFuture<'static, Result<(), String>>;
    /// The state of each local replica, to plan a repair.
    fn replica_states(&self) -> BTreeMap<ShardId, ReplicaState>;
    /// Moves the membership toward these voters and learners. Leader only.
    fn change_members(
        &self,
        shard: ShardId,
        voters: BTreeSet<NodeId>,
        learners: BTreeSet<NodeId>,
    ) -> BoxFuture<'static, Result<(), String>>;
    /// Transfers leadership to another voter. Leader only.
    fn transfer(&self, shard: ShardId, to: NodeId) -> BoxFuture<'static, Result<(), String>>;
    /// The membership as seen by the local replica.
    fn members(&self, shard: ShardId) -> Option<Members>;
    /// The leader as seen by the local replica.
    fn leader(&self, shard: ShardId) -> Option<NodeId>;
    /// Health of the local disk.
    fn health(&self) -> Health;
    /// Watches the applied index. `None` without a local replica.
    fn applied(&self, shard: ShardId) -> Option<watch::Receiver<u64>>;
}
