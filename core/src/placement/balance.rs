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
    let (left, right) = key.split_at_mut(2);
    left.copy_from_slice(&shard.0.to_be_bytes());
    right.copy_from_slice(&node.0.to_be_bytes());
    xxh3_64(&key)
}

/// Chooses up to `count` nodes for each shard.
pub(super) fn balance(
    current: &ReplicaSets,
    zones: &Zones<'_>,
    down: &BTreeSet<NodeId>,
    count: usize,
) -> ReplicaSets {
    let count = count.min(zones.len());
    let zone_max = zone_max(zones, count);
    let mut sets: ReplicaSets = current
        .iter()
        .map(|(shard, set)| (*shard, retain_replicas(*shard, set, zones, count, zone_max)))
        .collect();

    let mut loads: Loads = zones.keys().map(|node| (*node, 0)).collect();
    for node in sets.values().flatten() {
        *loads.entry(*node).or_default() += 1;
    }

    let fair_share = (current.len() * count).div_ceil(zones.len().max(1));
    for (shard, set) in &mut sets {
        while set.len() < count {
            let Some(node) = pick_node(*shard, set, zones, down, &loads, zone_max, fair_share)
            else {
                break;
            };
            set.insert(node);
            *loads.entry(node).or_default() += 1;
        }
    }

    while let Some((shard, from, to)) = find_move(&sets, &loads, zones, down, zone_max) {
        if let Some(set) = sets.get_mut(&shard) {
            set.remove(&from);
            set.insert(to);
        }
        *loads.entry(from).or_default() -= 1;
        *loads.entry(to).or_default() += 1;
    }
    sets
}

/// Returns the maximum replicas of one shard per zone, for the most even spread possible.
fn zone_max(zones: &Zones<'_>, count: usize) -> usize {
    let mut sizes: BTreeMap<&str, usize> = BTreeMap::new();
    for zone in zones.values() {
        *sizes.entry(zone).or_default() += 1;
    }
    let capacity = |limit: usize| sizes.values().map(|size| *size.min(&limit)).sum::<usize>();
    (1..=count)
        .find(|limit| capacity(*limit) >= count)
        .unwrap_or(1)
}

fn count_in_zone(set: &BTreeSet<NodeId>, zones: &Zones<'_>, zone: &str) -> usize {
    let is_in_zone = |node: &&NodeId| zones.get(node).is_some_and(|other| *other == zone);
    set.iter().filter(is_in_zone).count()
}

/// Keeps the best-ranked replicas that fit the size and zone limits.
fn retain_replicas(
    shard: ShardId,
    set: &BTreeSet<NodeId>,
    zones: &Zones<'_>,
    count: usize,
    zone_max: usize,
) -> BTreeSet<NodeId> {
    let mut ranked: Vec<NodeId> = set.iter().copied().collect();
    ranked.sort_by_key(|node| Reverse(rank(shard, *node)));

    let mut retained_nodes = BTreeSet::new();
    for node in ranked {
        let Some(zone) = zones.get(&node) else {
            continue;
        };
        if retained_nodes.len() < count && count_in_zone(&retained_nodes, zones, zone) < zone_max {
            retained_nodes.insert(node);
        }
    }
    retained_nodes
}

/// Picks a node for a missing replica: the best-ranked one below its fair share, or else the least
/// loaded.
fn pick_node(
    shard: ShardId,
    set: &BTreeSet<NodeId>,
    zones: &Zones<'_>,
    down: &BTreeSet<NodeId>,
    loads: &Loads,
    zone_max: usize,
    fair_share: usize,
) -> Option<NodeId> {
    let load = |node: &NodeId| loads.get(node).copied().unwrap_or_default();
    zones
        .iter()
        .filter(|(node, _)| !set.contains(node) && !down.contains(node))
        .filter(|(_, zone)| count_in_zone(set, zones, zone) < zone_max)
        .map(|(node, _)| *node)
        .min_by_key(|node| {
            let excess = (load(node) + 1).saturating_sub(fair_share);
            (excess, Reverse(rank(shard, *node)))
        })
}

/// Finds a replica to move to a node that has at least two fewer.
fn find_move(
    sets: &ReplicaSets,
    loads: &Loads,
    zones: &Zones<'_>,
    down: &BTreeSet<NodeId>,
    zone_max: usize,
) -> Option<(ShardId, NodeId, NodeId)> {
    let mut by_load: Vec<(usize, NodeId)> = loads
        .iter()
        .filter(|(node, _)| zones.contains_key(node) && !down.contains(node))
        .map(|(node, load)| (*load, *node))
        .collect();
    by_load.sort_unstable();

    for (high, from) in by_load.iter().rev() {
        for (low, to) in by_load.iter().take_while(|(low, _)| low + 2 <= *high) {
            debug_assert!(low < high, "loads are in order");
            let movable = pick_movable_shard(sets, zones, zone_max, *from, *to);
            if let Some(shard) = movable {
                return Some((shard, *from, *to));
            }
        }
    }
    None
}

/// Picks the movable shard that ranks its current node lowest.
fn pick_movable_shard(
    sets: &ReplicaSets,
    zones: &Zones<'_>,
    zone_max: usize,
    from: NodeId,
    to: NodeId,
) -> Option<ShardId> {
    let from_zone = zones.get(&from)?;
    let to_zone = zones.get(&to)?;
    let is_movable = |set: &BTreeSet<NodeId>| {
        set.contains(&from)
            && !set.contains(&to)
            && (from_zone == to_zone || count_in_zone(set, zones, to_zone) < zone_max)
    };

    sets.iter()
        .filter(|(_, set)| is_movable(set))
        .map(|(shard, _)| *shard)
        .min_by_key(|shard| rank(*shard, from))
}
