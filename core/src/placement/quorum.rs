//! The quorum check before a node is removed.

use super::steps::{Observed, ObservedGroup};
use crate::{
    cluster::ClusterMap,
    ids::{NodeId, ShardId},
};

/// Returns the groups that would lose quorum permanently if this node left now. A group without a
/// quorum cannot add members.
///
/// A group without an observed leader counts if the map assigns it to the node. Its voters are
/// unknown, and it elects a leader within seconds unless quorum is already lost.
pub fn groups_needing_node(map: &ClusterMap, observed: &Observed, node: NodeId) -> Vec<ShardId> {
    let is_needed = |shard: &ShardId| match observed.groups.get(shard) {
        Some(group) => group.voters.contains(&node) && !has_quorum_without(group, observed, node),
        None => map
            .shards
            .get(shard)
            .is_some_and(|assignment| assignment.replicas.contains(&node)),
    };
    map.shards.keys().copied().filter(is_needed).collect()
}

/// Returns whether the other voters form a quorum. Always `false` during joint consensus, which
/// needs a quorum in both configurations, because only their union is known.
fn has_quorum_without(group: &ObservedGroup, observed: &Observed, node: NodeId) -> bool {
    let others = group.voters.iter().filter(|voter| **voter != node);
    let live_voter_count = others.filter(|voter| observed.is_up(**voter)).count();
    !group.joint && live_voter_count * 2 > group.voters.len()
}
