//! The replicated state of the meta group.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    str::FromStr,
    time::Duration,
};

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{
    command::{Outcome, RequestId},
    departure::Departure,
    node::{Node, NodeState},
    repair::Repairs,
    secret::Secret,
};
use crate::{
    ids::{NodeId, ShardId},
    time::Timestamp,
};

/// A random ID generated when the cluster is created. Nodes reject peers with another ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub u64);

/// The text is not 16 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("a cluster ID must have 16 hexadecimal digits")]
pub struct ClusterIdError;

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for ClusterId {
    type Err = ClusterIdError;

    fn from_str(text: &str) -> Result<Self, ClusterIdError> {
        if text.len() != 16 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(ClusterIdError);
        }
        let id = u64::from_str_radix(text, 16).map_err(|_not_a_number| ClusterIdError)?;
        Ok(Self(id))
    }
}

/// The immutable properties of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub cluster: ClusterId,
    pub shards: u16,
    pub created_at: Timestamp,
}

/// Cluster settings that operators can change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// Time after which an unreachable node's replicas are rebuilt elsewhere. `None` leaves this to
    /// an operator, who knows whether the machine will return.
    pub replace_after: Option<Duration>,
}

/// The desired membership of a shard or of the meta group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// The voters. The first is the preferred owner.
    pub replicas: Vec<NodeId>,
    /// Non-voting replicas.
    pub learners: Vec<NodeId>,
    /// An operator chose the first replica, not the balancer.
    pub pinned: bool,
    /// Increases with each change. Commands based on an older epoch are rejected.
    pub epoch: u64,
}

impl Assignment {
    /// Returns the preferred owner.
    pub fn preferred(&self) -> Option<NodeId> {
        self.replicas.first().copied()
    }

    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.replicas.iter().copied().collect()
    }

    /// Returns whether a node is a voter or a learner.
    pub fn includes(&self, node: NodeId) -> bool {
        self.replicas.contains(&node) || self.learners.contains(&node)
    }
}

/// SHA-256 of a token's secret.
pub type TokenHash = [u8; 32];

/// A join token, without its secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    #[serde(rename = "expires")]
    pub expires_at: Timestamp,
    #[serde(rename = "used")]
    pub used_by: Option<TokenUse>,
}

/// The node that used a token. The same key can retry, because the first response may have been
/// lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenUse {
    /// SHA-256 of the node's public key.
    #[serde(rename = "key")]
    pub key_hash: [u8; 32],
    pub node: NodeId,
}

/// The node that has a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameHolder {
    pub node: NodeId,
    /// SHA-256 of the public key with which the node was admitted under this name. The same key can
    /// retry.
    #[serde(rename = "key")]
    pub key_hash: Option<[u8; 32]>,
}

/// A gossip encryption key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GossipKey {
    /// 32 bytes.
    pub key: Secret,
    pub created_at: Timestamp,
}

/// The CA that issues node certificates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterCa {
    /// In DER format.
    pub certificate: Vec<u8>,
    /// In PKCS #8 DER format.
    pub key: Secret,
}

/// The result of a command, kept to deduplicate retries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompletedRequest {
    pub id: RequestId,
    pub outcome: Outcome,
}

/// Monotonic counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// The id of the next node.
    #[serde(rename = "next_node")]
    pub next_node_id: u64,
    /// The id of the next gossip key.
    #[serde(rename = "next_key")]
    pub next_key_id: u32,
    /// The sequence number of the next recorded request.
    #[serde(rename = "next_request")]
    pub next_request_index: u64,
    /// Increases with every change, so the higher of two revisions is the newer map.
    pub revision: u64,
}

impl Default for Counters {
    fn default() -> Self {
        Self {
            next_node_id: 1,
            next_key_id: 1,
            next_request_index: 0,
            revision: 0,
        }
    }
}

/// One change of the map: a new value or a deletion. Applying a row is idempotent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Row {
    Identity(Identity),
    Counters(Counters),
    Settings(Settings),
    Authority(ClusterCa),
    /// A node. Never deleted.
    Node(NodeId, Node),
    Shard(ShardId, Assignment),
    /// A join token.
    Token(TokenHash, Option<Token>),
    GossipKey(u32, Option<GossipKey>),
    Request(u64, Option<CompletedRequest>),
    /// A node name. Since release 0.3.0.
    Name(String, Option<NameHolder>),
    /// Since release 0.3.
    Departure(NodeId, Departure),
    /// Since release 0.4.
    Replicas(u8),
    /// Since release 0.4.
    Repairs(Repairs),
}

/// The cluster metadata. A node's copy may be slightly stale.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterMap {
    /// `None` until the cluster is initialized.
    pub identity: Option<Identity>,
    pub counters: Counters,
    pub settings: Settings,
    /// The CA that issues node certificates.
    pub ca: Option<ClusterCa>,
    /// Includes removed nodes.
    pub nodes: BTreeMap<NodeId, Node>,
    /// The nodes that were removed since release 0.3, except those that never started.
    pub departures: BTreeMap<NodeId, Departure>,
    /// Includes the meta group.
    pub shards: BTreeMap<ShardId, Assignment>,
    /// Valid and recently expired join tokens.
    pub tokens: BTreeMap<TokenHash, Token>,
    pub gossip_keys: BTreeMap<u32, GossipKey>,
    /// The results of recent commands, oldest first.
    pub requests: BTreeMap<u64, CompletedRequest>,
    /// The names of nodes that have a bootstrap secret, at most one per node. Includes removed nodes.
    pub names: BTreeMap<String, NameHolder>,
    /// Replicas per shard, if an operator has set it.
    pub replicas: Option<u8>,
    pub repairs: Repairs,
}

impl ClusterMap {
    pub fn apply(&mut self, row: Row) {
        match row {
            Row::Identity(identity) => self.identity = Some(identity),
            Row::Counters(counters) => self.counters = counters,
            Row::Settings(settings) => self.settings = settings,
            Row::Replicas(count) => self.replicas = Some(count),
            Row::Repairs(repairs) => self.repairs = repairs,
            Row::Authority(ca) => self.ca = Some(ca),
            Row::Node(id, node) => set_or_remove(&mut self.nodes, id, Some(node)),
            Row::Shard(id, assignment) => set_or_remove(&mut self.shards, id, Some(assignment)),
            Row::Token(hash, token) => set_or_remove(&mut self.tokens, hash, token),
            Row::GossipKey(id, key) => set_or_remove(&mut self.gossip_keys, id, key),
            Row::Request(index, request) => set_or_remove(&mut self.requests, index, request),
            Row::Name(name, holder) => set_or_remove(&mut self.names, name, holder),
            Row::Departure(id, departure) => {
                set_or_remove(&mut self.departures, id, Some(departure));
            },
        }
    }

    /// Returns the rows that rebuild this map.
    pub fn rows(&self) -> Vec<Row> {
        let mut rows = vec![Row::Counters(self.counters), Row::Settings(self.settings)];
        rows.extend(self.identity.map(Row::Identity));
        rows.extend(self.ca.clone().map(Row::Authority));
        rows.extend(
            self.nodes
                .iter()
                .map(|(id, node)| Row::Node(*id, node.clone())),
        );
        let shards = self.shards.iter();
        rows.extend(shards.map(|(id, assignment)| Row::Shard(*id, assignment.clone())));

        let tokens = self.tokens.iter();
        rows.extend(tokens.map(|(hash, token)| Row::Token(*hash, Some(*token))));
        let keys = self.gossip_keys.iter();
        rows.extend(keys.map(|(id, key)| Row::GossipKey(*id, Some(key.clone()))));
        let requests = self.requests.iter();
        rows.extend(requests.map(|(index, request)| Row::Request(*index, Some(request.clone()))));

        let names = self.names.iter();
        rows.extend(names.map(|(name, holder)| Row::Name(name.clone(), Some(*holder))));
        let departures = self.departures.iter();
        rows.extend(departures.map(|(id, departure)| Row::Departure(*id, *departure)));
        rows.extend(self.replicas.map(Row::Replicas));
        rows.extend((self.repairs.count > 0).then(|| Row::Repairs(self.repairs.clone())));
        rows
    }

    /// Returns zero before the cluster is initialized.
    pub fn shard_count(&self) -> u16 {
        self.identity.map_or(0, |identity| identity.shards)
    }

    /// The nodes that belong to the cluster.
    pub fn members(&self) -> impl Iterator<Item = (NodeId, &Node)> {
        let nodes = self.nodes.iter().map(|(id, node)| (*id, node));
        nodes.filter(|(_, node)| node.is_member())
    }

    pub fn is_removed(&self, node: NodeId) -> bool {
        let node = self.nodes.get(&node);
        node.is_some_and(|node| node.state == NodeState::Removed)
    }

    /// Returns the recorded result of an earlier command.
    pub fn recorded_outcome(&self, id: RequestId) -> Option<&Outcome> {
        let mut newest_first = self.requests.values().rev();
        newest_first
            .find(|request| request.id == id)
            .map(|request| &request.outcome)
    }
}

fn set_or_remove<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => drop(map.insert(key, value)),
        None => drop(map.remove(&key)),
    }
}
