//! Chooses preferred owners evenly, keeping the current ones where possible.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::{
    cluster::Assignment,
    ids::{NodeId, ShardId},
};

type Sets = BTreeMap<ShardId, BTreeSet<NodeId>>;
type PreferredOwners = BTreeMap<ShardId, NodeId>;
type Loads = BTreeMap<NodeId, usize>;

/// Orders each replica set with its preferred owner first.
pub(super) fn order(
    assignments: &BTreeMap<ShardId, &Assignment>,
    replica_sets: &Sets,
) -> BTreeMap<ShardId, Vec<NodeId>> {
    let mut loads: Loads = replica_sets
        .values()
        .flatten()
        .map(|node| (*node, 0))
        .collect();
    let mut owners = PreferredOwners::new();
    for (shard, replicas) in replica_sets {
        let previous = assignments
            .get(shard)
            .and_then(|assignment| assignment.preferred());
        if let Some(owner) = previous.filter(|owner| replicas.contains(owner)) {
            owners.insert(*shard, owner);
            *loads.entry(owner).or_default() += 1;
        }
    }

    for (shard, replicas) in replica_sets {
        let load = |node: &&NodeId| loads.get(*node).copied().unwrap_or_default();
        if !owners.contains_key(shard)
            && let Some(owner) = replicas.iter().min_by_key(load).copied()
        {
            owners.insert(*shard, owner);
            *loads.entry(owner).or_default() += 1;
        }
    }

    let is_pinned = |shard: &ShardId| {
        assignments
            .get(shard)
            .is_some_and(|assignment| assignment.pinned)
    };
    while let Some(path) = find_rebalancing_chain(replica_sets, &owners, &loads, is_pinned) {
        for (shard, to) in path {
            if let Some(from) = owners.insert(shard, to) {
                *loads.entry(from).or_default() -= 1;
            }
            *loads.entry(to).or_default() += 1;
        }
    }

    let ordered = replica_sets.iter().map(|(shard, replicas)| {
        let owner = owners.get(shard).copied();
        let followers = replicas.iter().copied().filter(|node| Some(*node) != owner);
        (*shard, owner.into_iter().chain(followers).collect())
    });
    ordered.collect()
}

/// Finds a chain of ownership transfers that moves one shard from a loaded node to a node that owns
/// at least two fewer. The shortest chain minimizes transfers.
fn find_rebalancing_chain(
    replica_sets: &Sets,
    owners: &PreferredOwners,
    loads: &Loads,
    is_pinned: impl Fn(&ShardId) -> bool,
) -> Option<Vec<(ShardId, NodeId)>> {
    let mut edges: BTreeMap<NodeId, BTreeMap<NodeId, ShardId>> = BTreeMap::new();
    for (shard, owner) in owners.iter().filter(|(shard, _)| !is_pinned(shard)) {
        for to in replica_sets.get(shard).into_iter().flatten() {
            if to != owner {
                edges
                    .entry(*owner)
                    .or_default()
                    .entry(*to)
                    .or_insert(*shard);
            }
        }
    }

    let mut by_load: Vec<(usize, NodeId)> =
        loads.iter().map(|(node, load)| (*load, *node)).collect();
    by_load.sort_unstable_by(|left, right| right.cmp(left));
    by_load
        .into_iter()
        .find_map(|(load, node)| shortest_chain(node, load, &edges, loads))
}

/// Breadth-first search for a node that owns at least two fewer shards.
fn shortest_chain(
    start: NodeId,
    start_load: usize,
    edges: &BTreeMap<NodeId, BTreeMap<NodeId, ShardId>>,
    loads: &Loads,
) -> Option<Vec<(ShardId, NodeId)>> {
    let mut predecessors: BTreeMap<NodeId, (NodeId, ShardId)> = BTreeMap::new();
    let mut queue = VecDeque::from([start]);

    while let Some(node) = queue.pop_front() {
        for (to, shard) in edges.get(&node).into_iter().flatten() {
            if *to == start || predecessors.contains_key(to) {
                continue;
            }
            predecessors.insert(*to, (node, *shard));
            if loads.get(to).copied().unwrap_or_default() + 2 <= start_load {
                return Some(path(*to, &predecessors));
            }
            queue.push_back(*to);
        }
    }
    None
}

fn path(end: NodeId, predecessors: &BTreeMap<NodeId, (NodeId, ShardId)>) -> Vec<(ShardId, NodeId)> {
    let mut path = Vec::new();
    let mut to = end;
    while let Some((from, shard)) = predecessors.get(&to) {
        path.push((*shard, to));
        to = *from;
    }
    path
}
