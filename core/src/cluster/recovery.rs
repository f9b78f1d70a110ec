//! Disaster recovery: creates a new cluster from one surviving node.

use super::{
    command::ClusterCommandError,
    departure::Departure,
    gossip_keys::KEY_BYTES,
    map::{Assignment, ClusterCa, ClusterId, ClusterMap, Counters, GossipKey, Identity, Row},
    node::{Node, NodeState, Roles},
    secret::Secret,
};
use crate::{ids::NodeId, time::Timestamp};

/// The parameters of the recovered cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryParams {
    /// The surviving node.
    pub node: NodeId,
    /// A new ID, so that the nodes of the lost cluster are rejected.
    pub cluster: ClusterId,
    /// The new CA for node certificates.
    pub authority: ClusterCa,
    pub gossip_key: Secret,
    pub now: Timestamp,
}

/// Returns the rows that turn a lost cluster's map into a new single-node cluster. Other nodes are
/// marked removed, so that their IDs are never reused. Settings are kept.
pub fn recover_cluster(
    map: &ClusterMap,
    new: &RecoveryParams,
) -> Result<Vec<Row>, ClusterCommandError> {
    let lost = map.identity.ok_or(ClusterCommandError::NotInitialised)?;
    if !map.nodes.contains_key(&new.node) {
        return Err(ClusterCommandError::UnknownNode(new.node));
    }
    if new.gossip_key.expose().len() != KEY_BYTES || new.cluster == lost.cluster {
        return Err(ClusterCommandError::Invalid {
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
    rows.extend(lost_nodes(map, new).chain(cancel_rebuilds(map)));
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

/// An unfinished rebuild would block the placement of its shard.
fn cancel_rebuilds(map: &ClusterMap) -> Option<Row> {
    let mut repairs = map.repairs.clone();
    for rebuild in repairs.shards.values_mut() {
        rebuild.is_done = true;
    }
    (repairs != map.repairs).then_some(Row::Repairs(repairs))
}

/// Records that the data of the other members is lost.
fn lost_nodes(map: &ClusterMap, new: &RecoveryParams) -> impl Iterator<Item = Row> {
    let (at, heir) = (new.now, None);
    let others = map
        .members()
        .filter(|(id, _)| *id != new.node && map.hands_over_data());
    others.map(move |(id, _)| Row::Departure(id, Departure { at, heir }))
}
