//! Decides which links between nodes are cut, and whether this node should give up its clients.
//!
//! Time is counted in checks, which run once per second. A process pause therefore counts as one
//! check, however long it lasts.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    cluster::{ClusterMap, Roles},
    ids::{NodeId, ShardId},
};

/// Consecutive failed checks that confirm a cut.
const CUT_CHECKS: u32 = 5;
/// Passed checks that end a cut, so that a flapping link moves no shards back.
const HEALED_CHECKS: u32 = 5;
/// Checks without a result that end a cut. An overloaded relay must not end it at once.
const EXPIRY_CHECKS: u32 = 120;
/// Failed checks after which a node stops waiting for shards to move or for the link to return.
const LASTING_CHECKS: u32 = 15;
/// Consecutive checks without a quorum that confirm an isolation. Outlasts a failover under overload.
const ISOLATED_CHECKS: u32 = 10;

/// The link between two nodes, with the lower ID first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Link(NodeId, NodeId);

impl Link {
    pub fn new(first: NodeId, second: NodeId) -> Self {
        Self(first.min(second), first.max(second))
    }

    pub const fn endpoints(self) -> [NodeId; 2] {
        [self.0, self.1]
    }

    /// Returns the other end, if `node` is one of the two.
    pub fn peer_of(self, node: NodeId) -> Option<NodeId> {
        let other = if node == self.0 { self.1 } else { self.0 };
        self.endpoints().contains(&node).then_some(other)
    }
}

/// A node's own statement about its links. Part of the wire format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkReport {
    pub unreachable: BTreeSet<NodeId>,
    pub owns_shards: bool,
}

/// The observations of one check.
#[derive(Clone, Debug, Default)]
pub struct LinkCheck {
    /// The reports of this node and of the nodes that have just responded.
    pub reports: BTreeMap<NodeId, LinkReport>,
    /// The nodes to which no relay has a link.
    pub down: BTreeSet<NodeId>,
    /// The unreachable nodes whose process is not known to have ended.
    pub silent: BTreeSet<NodeId>,
    /// The groups whose leader this node reaches.
    pub reachable_groups: BTreeSet<ShardId>,
    /// The factor by which an overloaded node waits longer before it confirms a fault. 0 means 1.
    pub slowdown_factor: u32,
}

/// The reason why other nodes would serve this node's clients better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Partition {
    #[error("this node reaches no quorum, and the nodes that it cannot reach may have one")]
    Isolated,
    #[error(
        "the link to node {0} is cut, so clients here cannot reach that node's shards or clients"
    )]
    CutFrom(NodeId),
}

/// The confirmed network faults, as one node sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkStatus {
    /// The links that are down although both nodes run.
    pub cuts: BTreeSet<Link>,
    pub partition: Option<Partition>,
}

#[derive(Clone, Copy, Debug, Default)]
struct CheckCounts {
    failed: u32,
    /// Checks since the last failed one.
    since_failure: u32,
    /// Those of them in which the link worked or an end was down.
    succeeded: u32,
}

/// Turns a series of checks into a [`LinkStatus`].
#[derive(Debug, Default)]
pub struct LinkTracker {
    links: BTreeMap<Link, CheckCounts>,
    /// The nodes that owned shards in their last report.
    owners: BTreeSet<NodeId>,
    isolated_checks: u32,
    check_count: u32,
}

impl LinkTracker {
    /// The links that the next check must cover.
    pub fn suspects(&self) -> impl Iterator<Item = Link> {
        self.links.keys().copied()
    }

    pub fn record(&mut self, local_id: NodeId, map: &ClusterMap, check: &LinkCheck) -> LinkStatus {
        let mut failed_links = BTreeSet::new();
        self.owners.retain(|node| !check.reports.contains_key(node));
        for (node, report) in &check.reports {
            // A node without a report is dead, paused or overloaded. Its links prove nothing.
            let running_peers = report
                .unreachable
                .iter()
                .filter(|peer| check.reports.contains_key(peer));
            failed_links.extend(running_peers.map(|peer| Link::new(*node, *peer)));
            self.owners.extend(report.owns_shards.then_some(*node));
        }

        self.links.retain(|link, counts| {
            let link_nodes = link.endpoints();
            let has_result = link_nodes
                .iter()
                .all(|endpoint| check.reports.contains_key(endpoint))
                || link_nodes
                    .iter()
                    .any(|endpoint| check.down.contains(endpoint));
            counts.since_failure += 1;
            counts.succeeded += u32::from(has_result);
            let has_ended =
                counts.succeeded >= HEALED_CHECKS || counts.since_failure >= EXPIRY_CHECKS;
            failed_links.contains(link) || counts.failed >= CUT_CHECKS && !has_ended
        });

        self.check_count = self.check_count.wrapping_add(1);
        let increment = u32::from(
            self.check_count
                .is_multiple_of(check.slowdown_factor.max(1)),
        );
        for link in failed_links {
            let counts = self.links.entry(link).or_default();
            counts.failed = counts.failed.saturating_add(increment);
            counts.since_failure = 0;
            counts.succeeded = 0;
        }
        self.isolated_checks = if is_isolated(map, check) {
            self.isolated_checks.saturating_add(increment)
        } else {
            0
        };

        let partition = if self.isolated_checks >= ISOLATED_CHECKS {
            Some(Partition::Isolated)
        } else {
            self.cut_from(local_id, map).map(Partition::CutFrom)
        };
        LinkStatus {
            cuts: self.failed_for(CUT_CHECKS),
            partition,
        }
    }

    fn failed_for(&self, min_checks: u32) -> BTreeSet<Link> {
        let links = self
            .links
            .iter()
            .filter(|(_, counts)| counts.failed >= min_checks);
        links.map(|(link, _)| *link).collect()
    }

    /// Returns the node across a lasting cut, if the clients of `local_id` should move because of it.
    fn cut_from(&self, local_id: NodeId, map: &ClusterMap) -> Option<NodeId> {
        let peer = self
            .failed_for(LASTING_CHECKS)
            .iter()
            .find_map(|link| link.peer_of(local_id))?;
        let vacated_gateways = gateways_to_vacate(map, &self.failed_for(CUT_CHECKS), &self.owners);
        vacated_gateways.contains(&local_id).then_some(peer)
    }
}

impl LinkStatus {
    /// Counts for each node the peers that it could not serve as a leader. No shard moves for the sake
    /// of a drained node, or of a pure gateway that gives up its clients.
    pub fn cuts_for_placement(&self, map: &ClusterMap) -> BTreeMap<NodeId, usize> {
        let owners = active_nodes(map, |roles| roles.shards);
        let vacated_gateways = &gateways_to_vacate(map, &self.cuts, &owners) - &owners;
        let serving_nodes = &active_nodes(map, |_| true) - &vacated_gateways;

        let mut counts = BTreeMap::new();
        for [first, second] in self.cuts.iter().map(|link| link.endpoints()) {
            for (node, peer) in [(first, second), (second, first)] {
                if serving_nodes.contains(&peer) {
                    *counts.entry(node).or_default() += 1;
                }
            }
        }
        counts
    }
}

fn active_nodes(map: &ClusterMap, has_role: fn(Roles) -> bool) -> BTreeSet<NodeId> {
    let nodes = map
        .members()
        .filter(|(_, node)| node.is_active() && has_role(node.profile.roles));
    nodes.map(|(id, _)| id).collect()
}

fn count_cuts(cuts: &BTreeSet<Link>, node: NodeId) -> usize {
    cuts.iter().filter_map(|link| link.peer_of(node)).count()
}

/// Chooses one gateway of each cut link that separates clients from other clients or from shards.
/// Chooses none if fewer than half of the gateways would remain.
fn gateways_to_vacate(
    map: &ClusterMap,
    cuts: &BTreeSet<Link>,
    owners: &BTreeSet<NodeId>,
) -> BTreeSet<NodeId> {
    let gateways = active_nodes(map, |roles| roles.gateway);
    let shard_nodes = active_nodes(map, |roles| roles.shards);
    let required_nodes = &gateways | owners;
    let mut remaining_cuts = cuts.clone();
    remaining_cuts.retain(|link| {
        link.endpoints()
            .iter()
            .all(|endpoint| required_nodes.contains(endpoint))
    });

    let mut to_vacate = BTreeSet::new();
    while let Some(worst_gateway) = remaining_cuts
        .iter()
        .flat_map(|link| link.endpoints())
        .filter(|node| gateways.contains(node))
        .max_by_key(|node| {
            (
                count_cuts(&remaining_cuts, *node),
                !owners.contains(node),
                !shard_nodes.contains(node),
                *node,
            )
        })
    {
        remaining_cuts.retain(|link| link.peer_of(worst_gateway).is_none());
        to_vacate.insert(worst_gateway);
    }

    if to_vacate.len() * 2 > gateways.len() {
        to_vacate.clear();
    }
    to_vacate
}

/// A node that reaches most shard owners keeps working without the meta group.
fn is_isolated(map: &ClusterMap, check: &LinkCheck) -> bool {
    map.shards.get(&ShardId::META).is_some_and(|meta| {
        let voters = meta.voters();
        let shard_count = map.shards.len() - 1;
        !check.reachable_groups.contains(&ShardId::META)
            && check.reachable_groups.len() * 2 <= shard_count
            && voters.intersection(&check.silent).count() * 2 > voters.len()
    })
}
