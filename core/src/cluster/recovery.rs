//! A new cluster out of what one node of a lost one holds.

use super::{
    command::Rejected,
    gossip_keys::KEY_BYTES,
    map::{Assignment, Authority, ClusterId, ClusterMap, Counters, GossipKey, Identity, Row},
    node::{Node, NodeState, Roles},
    secret::Secret,
};
use crate::{ids::NodeId, time::Timestamp};

/// What makes the new cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refounding {
    /// The node that is left.
    pub node: NodeId,
    /// The id of the new cluster: nodes of the lost one are strangers to it.
    pub cluster: ClusterId,
    /// What makes certificates of nodes from now on.
    pub authority: Authority,
    /// What seals gossip from now on.
    pub gossip_key: Secret,
    /// When.
    pub now: Timestamp,
}

/// The rows that turn the map of a lost cluster into that of a new one with a single node. The others count as removed, so
/// that their numbers are never given again; settings stay.
pub fn refound(map: &ClusterMap, new: &Refounding) -> Result<Vec<Row>, Rejected> {
    let lost = map.identity.ok_or(Rejected::NotInitialised)?;
    if !map.nodes.contains_key(&new.node) {
        return Err(Rejected::UnknownNode(new.node));
    }
    if new.gossip_key.expose().len() != KEY_BYTES || new.cluster == lost.cluster {
        return Err(Rejected::Invalid {
            what: "new cluster".into(),
        });
    }
    let mut rows = vec![
        Row::Identity(Identity {
            cluster: new.cluster,
            shards: lost.shards,
            created_at: new.now,
        }),
        Row::Authority(new.authority.clone()),
    ];
    rows.extend(map.nodes.iter().map(|(id, node)| {
        let mut node: Node = node.clone();
        if *id == new.node {
            node.state = NodeState::Active;
            node.profile.roles = Roles::default();
        } else {
            node.state = NodeState::Removed;
        }
        Row::Node(*id, node)
    }));
    rows.extend(map.shards.iter().map(|(shard, row)| {
        let alone = Assignment {
            replicas: vec![new.node],
            epoch: row.epoch + 1,
            ..Assignment::default()
        };
        Row::Shard(*shard, alone)
    }));
    rows.extend(map.tokens.keys().map(|hash| Row::Token(*hash, None)));
    rows.extend(map.gossip_keys.keys().map(|id| Row::GossipKey(*id, None)));
    let key = GossipKey {
        key: new.gossip_key.clone(),
        created_at: new.now,
    };
    rows.push(Row::GossipKey(map.counters.next_key, Some(key)));
    rows.extend(map.requests.keys().map(|place| Row::Request(*place, None)));
    rows.push(Row::Counters(Counters {
        next_key: map.counters.next_key + 1,
        revision: map.counters.revision + 1,
        ..map.counters
    }));
    Ok(rows)
}
