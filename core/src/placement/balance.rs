//! Assigns shard replicas to nodes.
//!
//! Existing replicas stay if the zone limits allow. Gaps are filled by rendezvous hashing among the
//! least loaded nodes. Then, within the zone limits, replicas move from any node that has at least
//! two more than another. Each move evens the loads, so the process terminates at a fixed point.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use xxhash_rust::xxh3::xxh3_64;

use crate::ids::{NodeId, ShardId};

/// Nodes and their zones.
pub(super) type Zones<'a> = BTreeMap<NodeId, &'a str>;

/// The number of replicas per node.
type Loads = BTreeMap<NodeId, usize>;

/// The replica set of each shard.
type ReplicaSets = BTreeMap<ShardId, BTreeSet<NodeId>>;

/// Returns the rendezvous hash of a node for a shard. Higher is better.
fn rank(shard: ShardId, node: NodeId) -> u64 {
    let mut key = [0; 10];
    let (shard_bytes, node_bytes) = key.split_at_mut(2);
    shard_bytes.copy_from_slice(&shard.0.to_be_bytes());
    node_bytes.copy_from_slice(&node.0.to_be_bytes());
    xxh3_64(&key)
}

/// Chooses up to `replica_count` nodes for each shard.
pub(super) fn balance(
    current: &ReplicaSets,
    zones: &Zones<'_>,
    down_nodes: &BTreeSet<NodeId>,
    replica_count: usize,
) -> ReplicaSets {
    let replica_count = replica_count.min(zones.len());
    let zone_max = zone_max(zones, replica_count);
    let mut replica_sets: ReplicaSets = current
        .iter()
        .map(|(shard, replicas)| {
            (
                *shard,
                retain_replicas(*shard, replicas, zones, replica_count, zone_max),
            )
        })
        .collect();

    let mut loads: Loads = zones.keys().map(|node| (*node, 0)).collect();
    for node in replica_sets.values().flatten() {
        *loads.entry(*node).or_default() += 1;
    }

    let fair_share = (current.len() * replica_count).div_ceil(zones.len().max(1));
    for (shard, replicas) in &mut replica_sets {
        while replicas.len() < replica_count {
            let Some(node) = pick_node(
                *shard, replicas, zones, down_nodes, &loads, zone_max, fair_share,
            ) else {
                break;
            };
            replicas.insert(node);
            *loads.entry(node).or_default() += 1;
        }
    }

    while let Some((shard, from, to)) =
        find_move(&replica_sets, &loads, zones, down_nodes, zone_max)
    {
        if let Some(replicas) = replica_sets.get_mut(&shard) {
            replicas.remove(&from);
            replicas.insert(to);
        }
        *loads.entry(from).or_default() -= 1;
        *loads.entry(to).or_default() += 1;
    }
    replica_sets
}

/// Returns the maximum replicas of one shard per zone, for the most even spread possible.
fn zone_max(zones: &Zones<'_>, replica_count: usize) -> usize {
    let mut zone_sizes: BTreeMap<&str, usize> = BTreeMap::new();
    for zone in zones.values() {
        *zone_sizes.entry(zone).or_default() += 1;
    }
    let capacity = |limit: usize| {
        zone_sizes
            .values()
            .map(|size| *size.min(&limit))
            .sum::<usize>()
    };
    (1..=replica_count)
        .find(|limit| capacity(*limit) >= replica_count)
        .unwrap_or(1)
}

fn count_in_zone(replicas: &BTreeSet<NodeId>, zones: &Zones<'_>, zone: &str) -> usize {
    let is_in_zone = |node: &&NodeId| zones.get(node).is_some_and(|other| *other == zone);
    replicas.iter().filter(is_in_zone).count()
}

/// Keeps the best-ranked replicas that fit the size and zone limits.
fn retain_replicas(
    shard: ShardId,
    replicas: &BTreeSet<NodeId>,
    zones: &Zones<'_>,
    replica_count: usize,
    zone_max: usize,
) -> BTreeSet<NodeId> {
    let mut ranked: Vec<NodeId> = replicas.iter().copied().collect();
    ranked.sort_by_key(|node| Reverse(rank(shard, *node)));

    let mut retained_nodes = BTreeSet::new();
    for node in ranked {
        let Some(zone) = zones.get(&node) else {
            continue;
        };
        if retained_nodes.len() < replica_count
            && count_in_zone(&retained_nodes, zones, zone) < zone_max
        {
            retained_nodes.insert(node);
        }
    }
    retained_nodes
}

/// Picks a node for a missing replica: the best-ranked one below its fair share, or else the least
/// loaded.
fn pick_node(
    shard: ShardId,
    replicas: &BTreeSet<NodeId>,
    zones: &Zones<'_>,
    down_nodes: &BTreeSet<NodeId>,
    loads: &Loads,
    zone_max: usize,
    fair_share: usize,
) -> Option<NodeId> {
    let load_of = |node: &NodeId| loads.get(node).copied().unwrap_or_default();
    zones
        .iter()
        .filter(|(node, _)| !replicas.contains(node) && !down_nodes.contains(node))
        .filter(|(_, zone)| count_in_zone(replicas, zones, zone) < zone_max)
        .map(|(node, _)| *node)
        .min_by_key(|node| {
            let excess = (load_of(node) + 1).saturating_sub(fair_share);
            (excess, Reverse(rank(shard, *node)))
        })
}

/// Finds a replica to move to a node that has at least two fewer.
fn find_move(
    replica_sets: &ReplicaSets,
    loads: &Loads,
    zones: &Zones<'_>,
    down_nodes: &BTreeSet<NodeId>,
    zone_max: usize,
) -> Option<(ShardId, NodeId, NodeId)> {
    let mut by_load: Vec<(usize, NodeId)> = loads
        .iter()
        .filter(|(node, _)| zones.contains_key(node) && !down_nodes.contains(node))
        .map(|(node, load)| (*load, *node))
        .collect();
    by_load.sort_unstable();

    for (source_load, from) in by_load.iter().rev() {
        for (target_load, to) in by_load
            .iter()
            .take_while(|(target_load, _)| target_load + 2 <= *source_load)
        {
            debug_assert!(target_load < source_load, "loads are in order");
            let movable = pick_movable_shard(replica_sets, zones, zone_max, *from, *to);
            if let Some(shard) = movable {
                return Some((shard, *from, *to));
            }
        }
    }
    None
}

/// Picks the movable shard that ranks its current node lowest.
fn pick_movable_shard(
    replica_sets: &ReplicaSets,
    zones: &Zones<'_>,
    zone_max: usize,
    from: NodeId,
    to: NodeId,
) -> Option<ShardId> {
    let from_zone = zones.get(&from)?;
    let to_zone = zones.get(&to)?;
    let is_movable = |replicas: &BTreeSet<NodeId>| {
        replicas.contains(&from)
            && !replicas.contains(&to)
            && (from_zone == to_zone || count_in_zone(replicas, zones, to_zone) < zone_max)
    };

    replica_sets
        .iter()
        .filter(|(_, replicas)| is_movable(replicas))
        .map(|(shard, _)| *shard)
        .min_by_key(|shard| rank(*shard, from))
}
