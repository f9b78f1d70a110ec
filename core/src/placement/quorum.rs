//! Which groups a node cannot leave at once.

use super::steps::{GroupSeen, Observed};
use crate::{
    cluster::ClusterMap,
    ids::{NodeId, ShardId},
};

/// Groups that would be without a majority for good if this node left now: of their other voters, not more than half can be
/// spoken to, and without a majority a group takes in nobody else.
///
/// A group whose leader was not heard counts if the map gives the node a copy of it. Who votes there is not known, and within
/// seconds somebody leads it, unless its majority is lost already.
pub fn needs(map: &ClusterMap, observed: &Observed, node: NodeId) -> Vec<ShardId> {
    let is_needed = |shard: &ShardId| match observed.groups.get(shard) {
        Some(group) => group.voters.contains(&node) && !outlives(group, observed, node),
        None => map
            .shards
            .get(shard)
            .is_some_and(|row| row.replicas.contains(&node)),
    };
    map.shards.keys().copied().filter(is_needed).collect()
}

/// Whether the other voters are a majority. During a change they have to be one on both sides of it, and only the union of
/// these is known.
fn outlives(group: &GroupSeen, observed: &Observed, node: NodeId) -> bool {
    let others = group.voters.iter().filter(|voter| **voter != node);
    let up = others.filter(|voter| observed.is_up(**voter)).count();
    !group.joint && up * 2 > group.voters.len()
}
