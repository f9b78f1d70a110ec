//! The status of the cluster, its nodes and its shards.

use std::pin::Pin;

use bytes::Bytes;
use futures_util::Stream;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use utoipa::ToSchema;

use crate::time::Moment;

/// Failure of a cluster operation. Unless stated otherwise, nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum OperatorError {
    /// There is no such node or shard.
    #[error("{0}")]
    NotFound(String),
    /// The operation is unsafe or invalid in the current state.
    #[error("{0}")]
    Conflict(String),
    /// There is no quorum. The operation may still be applied when the quorum returns.
    #[error("{0}")]
    NoQuorum(String),
    /// An internal error, already logged.
    #[error("{0}")]
    Internal(String),
}

/// The chunks of a backup, in order. An error ends the stream and invalidates the earlier chunks.
pub type BackupStream = Pin<Box<dyn Stream<Item = Result<Bytes, OperatorError>> + Send>>;

/// The health of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    /// The node is down, and its in-memory state is lost.
    Down,
    /// The node does not respond, but might still be running.
    Unreachable,
    /// The node responds, but has a problem.
    Degraded,
    /// The node's shards or replicas are moving to other nodes.
    Draining,
    /// The node owns no shards. Check `safe_to_stop` before you stop it.
    Drained,
    /// Healthy.
    Up,
}

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent fields of the API"
)]
pub struct Node {
    /// The node ID. It is never reused.
    pub id: u64,
    /// The name under which an empty node replaces this one. Only nodes with a bootstrap secret have one.
    pub name: Option<String>,
    /// The health of the node.
    pub state: NodeState,
    /// The reason, if the node is not healthy.
    pub why: Vec<String>,
    /// Whether this node served the request.
    pub is_me: bool,
    /// Whether an operator started a drain of the node.
    pub draining: bool,
    /// Whether the drain has moved all shards off the node.
    pub drained: bool,
    /// Present while the node is being removed and cannot hand over its data: the cause. The node keeps retrying.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub removal_blocked: Option<String>,
    /// Whether each shard of the node, and the meta group, has a quorum of healthy replicas on other nodes now.
    pub safe_to_stop: bool,
    /// Present if the node is not safe to stop: the reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub stop_blocked: Option<String>,
    /// The address at which other nodes reach this node.
    pub address: Option<String>,
    /// Failure domain.
    pub zone: String,
    /// Any of `voter`, `shards`, `gateway`.
    pub roles: Vec<String>,
    /// The Umbel version.
    pub version: Option<String>,
    /// The node's role in the meta group, which manages cluster membership: `leader`, `voter` or `learner`.
    pub meta: Option<String>,
    /// Number of shards that the node owns.
    pub owned: u64,
    /// Number of replicas on the node, including the shards that it owns. For a node that is down, the number that the other
    /// nodes expect it to have.
    pub copies: u64,
    /// Total number of log entries by which the node's replicas lag behind their owners.
    pub lag: u64,
    /// Number of connected clients.
    pub connections: u64,
    /// When the node's process started.
    pub started_at: Option<Moment>,
}

/// The health of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ShardState {
    /// The shard has lost quorum. It is unavailable until enough replicas return.
    NoQuorum,
    /// The shard currently has no owner.
    NoOwner,
    /// The shard is available, but a replica is missing, damaged or far behind.
    Degraded,
    /// The shard is available, and its replicas are moving.
    Moving,
    /// Healthy.
    Ok,
}

/// A shard of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct Shard {
    /// The shard number.
    pub id: u16,
    /// The health of the shard.
    pub state: ShardState,
    /// The reason, if the shard is not healthy.
    pub why: Vec<String>,
    /// The node that owns the shard.
    pub owner: Option<u64>,
    /// The preferred owner when all nodes are healthy.
    pub preferred: Option<u64>,
    /// The Raft term.
    pub term: Option<u64>,
    /// The replicas.
    pub copies: Vec<Replica>,
    /// The nodes that should hold the replicas.
    pub planned: Vec<u64>,
}

/// A replica of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = Copy)]
pub struct Replica {
    /// The node that stores the replica.
    pub node: u64,
    /// `owner`, `follower`, `learner`, `candidate`, `stopped`, or `unknown` if the node reports nothing.
    pub role: String,
    /// The index of the last applied log entry.
    pub applied: Option<u64>,
    /// Number of log entries by which the replica lags behind the owner.
    pub lag: Option<u64>,
    /// The damage that makes the replica unusable, if any.
    pub damage: Option<String>,
}

/// A summary of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct Cluster {
    /// The cluster ID. A standalone node has none.
    pub id: Option<String>,
    /// The node that served the request.
    pub me: u64,
    /// The leader of the meta group, which manages cluster membership.
    pub meta_leader: Option<u64>,
    /// Version of the shard map.
    pub map_version: u64,
    /// Number of nodes.
    pub nodes: u64,
    /// Number of nodes that respond.
    pub nodes_up: u64,
    /// Number of shards.
    pub shards: u64,
    /// Number of available shards.
    pub shards_served: u64,
    /// Number of shards whose replicas are all present and up to date.
    pub shards_ok: u64,
    /// Seconds until the replicas of an unreachable node move to other nodes. Null if automatic replacement is disabled.
    pub replace_after_seconds: Option<u64>,
    /// The key that encrypts gossip between nodes. A standalone node has none.
    pub gossip_key: Option<GossipKey>,
    /// The configured number of replicas per shard.
    pub replicas: u64,
    /// The running nodes of which you can stop any one without a loss of quorum.
    pub safe_to_stop: Vec<u64>,
    /// Weaknesses of the placement, such as a quorum that depends on one node or one zone.
    pub warnings: Vec<String>,
    /// Present while `cluster.hold_release` keeps the cluster at the formats of this release.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub held_release: Option<String>,
}

/// Metadata of the gossip encryption key. The key itself is not included.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct GossipKey {
    /// The creation time.
    pub created_at: Moment,
    /// Whether a rotation is in progress. During a rotation, nodes also accept the previous key.
    pub rotating: bool,
}

/// All nodes.
#[derive(Debug, Serialize, ToSchema)]
pub struct Nodes {
    /// The nodes: unhealthy ones first, then sorted by ID.
    pub items: Vec<Node>,
}

/// All shards.
#[derive(Debug, Serialize, ToSchema)]
pub struct Shards {
    /// The shards: unhealthy ones first, then sorted by number.
    pub items: Vec<Shard>,
}

/// A join token for one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct Token {
    /// The secret. Give it only to the joining node.
    pub token: String,
    /// When the token expires.
    pub expires_at: Moment,
}
