//! Computes the desired placement.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    balance::{Zones, balance},
    owners,
};
use crate::{
    cluster::{Assignment, ClusterMap, Node, NodeState},
    ids::{NodeId, ShardId},
};

/// Default number of replicas per shard.
pub const REPLICAS: usize = 3;
/// Maximum voters of the meta group.
pub const VOTERS_MAX: usize = 5;

/// The desired members of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The voters, with the preferred owner first.
    pub replicas: Vec<NodeId>,
    /// Non-voting replicas.
    pub learners: Vec<NodeId>,
}

/// Returns the number of replicas per shard, given enough nodes.
pub fn replica_count(map: &ClusterMap) -> usize {
    map.replicas.map_or(REPLICAS, usize::from)
}

/// Computes the desired members of each group.
///
/// `down` nodes keep their replicas but get no new ones, because they may return and no move should
/// wait for them. `lost` nodes are also down, and give up every replica that another node can take.
/// Drained nodes are treated like down ones; see [`ClusterMap::drains_in_place`].
pub fn target(
    map: &ClusterMap,
    down: &BTreeSet<NodeId>,
    lost: &BTreeSet<NodeId>,
) -> BTreeMap<ShardId, Target> {
    let drains_in_place = map.drains_in_place();
    let drained = map
        .nodes
        .iter()
        .filter(|(_, node)| drains_in_place && node.is_drained());
    let drained: BTreeSet<NodeId> = drained.map(|(id, _)| *id).collect();
    let down = &down.union(&drained).copied().collect();

    let shards: BTreeMap<ShardId, &Assignment> = map
        .shards
        .iter()
        .filter(|(shard, _)| **shard != ShardId::META)
        .map(|(shard, row)| (*shard, row))
        .collect();
    let holders = zones(map, |node| node.profile.roles.shards);
    let mut targets: BTreeMap<_, _> =
        place_replicas(&shards, &holders, down, lost, replica_count(map))
            .into_iter()
            .map(|(shard, replicas)| {
                let learners = Vec::new();
                (shard, Target { replicas, learners })
            })
            .collect();

    if let Some(row) = map.shards.get(&ShardId::META) {
        targets.insert(ShardId::META, meta(map, row, down, lost));
    }
    targets
}

/// Prefers an odd number of voters, because an even one enlarges the quorum without tolerating more
/// failures. Two voters only add a second copy of the data.
fn meta_voter_count(nodes: usize) -> usize {
    match nodes {
        0..=3 => nodes,
        4 => 3,
        _ => VOTERS_MAX,
    }
}

fn meta(
    map: &ClusterMap,
    row: &Assignment,
    down: &BTreeSet<NodeId>,
    lost: &BTreeSet<NodeId>,
) -> Target {
    let eligible_nodes = zones(map, |node| node.profile.roles.voter);
    let available = eligible_nodes
        .keys()
        .filter(|node| !lost.contains(node))
        .count();
    // Use fewer voters if enough nodes remain, to avoid waiting for a lost one.
    let count = meta_voter_count(available.max(REPLICAS).min(eligible_nodes.len()));

    let shards = BTreeMap::from([(ShardId::META, row)]);
    let placements = place_replicas(&shards, &eligible_nodes, down, lost, count);
    let replicas = placements.into_values().next().unwrap_or_default();

    // Every participating node needs a copy of the map, even without another role.
    let participates = |node: &Node| {
        matches!(
            node.state,
            NodeState::Active | NodeState::Draining | NodeState::Drained | NodeState::Leaving
        )
    };
    let learners = map
        .nodes
        .iter()
        .filter(|(id, node)| participates(node) && !replicas.contains(id))
        .map(|(id, _)| *id)
        .collect();
    Target { replicas, learners }
}

/// Returns the nodes that may hold replicas, with their zones.
fn zones(map: &ClusterMap, has_role: impl Fn(&Node) -> bool) -> Zones<'_> {
    let drains_in_place = map.drains_in_place();
    let may_hold = |node: &Node| node.is_active() || (drains_in_place && node.is_drained());
    map.nodes
        .iter()
        .filter(|(_, node)| may_hold(node) && has_role(node))
        .map(|(id, node)| (*id, node.profile.zone.as_str()))
        .collect()
}

fn place_replicas(
    rows: &BTreeMap<ShardId, &Assignment>,
    eligible_nodes: &Zones<'_>,
    down: &BTreeSet<NodeId>,
    lost: &BTreeSet<NodeId>,
    count: usize,
) -> BTreeMap<ShardId, Vec<NodeId>> {
    let current: BTreeMap<ShardId, BTreeSet<NodeId>> = rows
        .iter()
        .map(|(shard, row)| (*shard, row.voters()))
        .collect();
    let mut available = eligible_nodes.clone();
    available.retain(|node, _| !lost.contains(node));
    let mut sets = balance(&current, &available, down, count);

    for (shard, set) in &mut sets {
        // Keep a lost node's replica if it has no replacement. Dropping it would only cost the node
        // its vote when it returns.
        let previous = current.get(shard).into_iter().flatten();
        let lost = previous.filter(|node| lost.contains(node) && eligible_nodes.contains_key(node));
        let missing = count.min(eligible_nodes.len()).saturating_sub(set.len());
        set.extend(lost.take(missing));
        // No node can take the shard, so keep its assignment.
        if set.is_empty()
            && let Some(row) = rows.get(shard)
        {
            *set = row.voters();
        }
    }

    owners::order(rows, &sets)
}
