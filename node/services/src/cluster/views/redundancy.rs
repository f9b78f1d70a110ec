//! The cluster's current fault tolerance: safe stops, quorum warnings and a node's readiness.

use std::collections::{BTreeMap, BTreeSet};

use umbel_cluster::Role;
use umbel_core::{
    cluster::{Node, NodeState},
    ids::{NodeId, ShardId},
    placement::{REPLICAS, Target, replica_count, target},
};
use umbel_storage::Reachability;

use super::{ClusterObservation, LAG_MAX};
use crate::cluster::report::{NodeReport, ReplicaReport};

/// The nodes that the quorum of one Raft group depends on.
pub(super) struct Quorum {
    shard: ShardId,
    voters: BTreeSet<NodeId>,
    /// The voters after a move that can complete at any moment. Otherwise empty.
    next_voters: BTreeSet<NodeId>,
    /// The replicas that can acknowledge a write promptly.
    healthy: BTreeSet<NodeId>,
}

impl Quorum {
    /// Returns whether the group lacks a voter that a running node will provide.
    fn is_smaller_than(&self, target: &Target, down: &BTreeSet<NodeId>) -> bool {
        let can_vote = |node: &&NodeId| self.voters.contains(node) || !down.contains(node);
        self.voters.len() < target.replicas.iter().filter(can_vote).count()
    }
}

impl ClusterObservation {
    pub(super) fn quorums(&self) -> Vec<Quorum> {
        let mut quorums = Vec::new();
        for (&shard, assignment) in &self.map.shards {
            let (voters, learners) = self
                .members(shard)
                .unwrap_or_else(|| (assignment.replicas.clone(), Vec::new()));
            let healthy = self.replicas(shard).filter(|(node, replica)| {
                replica.is_running()
                    && self.is_current(replica, voters.contains(node))
                    && !self.reports.get(node).is_some_and(NodeReport::is_full)
            });

            let can_complete = assignment
                .replicas
                .iter()
                .all(|node| voters.contains(node) || learners.contains(node));
            quorums.push(Quorum {
                shard,
                healthy: healthy.map(|(node, _)| node).collect(),
                next_voters: if can_complete {
                    assignment.voters()
                } else {
                    BTreeSet::new()
                },
                voters: voters.into_iter().collect(),
            });
        }
        quorums
    }

    /// A voter reports itself as a learner while it may not vote.
    fn is_current(&self, replica: &ReplicaReport, is_voter: bool) -> bool {
        self.lag(replica).is_none_or(|lag| lag <= LAG_MAX)
            && !(is_voter && replica.role == Role::Learner.as_str())
    }

    /// Explains why a node is not safe to stop. `None` if each group keeps a quorum without it,
    /// and clients keep a gateway.
    pub(super) fn stop_blocker(&self, quorums: &[Quorum], node: NodeId) -> Option<String> {
        let is_repairing = self
            .map
            .repairs
            .shards
            .values()
            .any(|rebuild| !rebuild.is_done);
        if is_repairing && self.map.replica_holders().any(|node_id| node_id == node) {
            return Some(format!(
                "a repair needs node {node} to restore the quorum: wait until it is complete"
            ));
        }

        let mut groups_losing_quorum = BTreeSet::new();
        let mut unhealthy = BTreeSet::new();
        for quorum in quorums {
            for voters in [&quorum.voters, &quorum.next_voters] {
                let mut remaining = voters & &quorum.healthy;
                remaining.remove(&node);
                if voters.contains(&node)
                    && self.max_reachable_count(&remaining) * 2 <= voters.len()
                {
                    groups_losing_quorum.insert(quorum.shard);
                    unhealthy.extend(
                        voters
                            .difference(&quorum.healthy)
                            .filter(|other| **other != node)
                            .copied(),
                    );
                }
            }
        }

        if groups_losing_quorum.is_empty() {
            if self.is_last_ready_gateway(node) {
                return Some(format!(
                    "node {node} is the only ready gateway, so no client could connect: first undrain, start or reconnect another gateway"
                ));
            }
            return self.leads_across_cut(node).then(|| {
                format!("node {node} is drained, but leads in place of nodes with a cut link: restore the link that `umbel ctl node list` shows")
            });
        }

        let hint = match unhealthy.first() {
            Some(other)
                if !self.reports.contains_key(other) && !self.is_linked(self.node_id, *other) =>
            {
                format!(
                    "node {} cannot check node {other} across their cut link, so ask another node or restore the link",
                    self.node_id
                )
            },
            Some(other) => format!("wait until node {other} is up and its replicas are healthy"),
            None if !self.cut_links.is_empty() => {
                "restore the links between the other nodes".to_owned()
            },
            None => "wait until each has three replicas, which needs three nodes".to_owned(),
        };
        Some(format!(
            "{} would have no quorum without node {node}: {hint}",
            describe_groups(&groups_losing_quorum)
        ))
    }

    /// A cluster's only gateway does not count, because it could never be stopped.
    fn is_last_ready_gateway(&self, node: NodeId) -> bool {
        let gateways = || {
            self.map
                .members()
                .filter(|(_, member)| member.profile.roles.gateway)
        };
        let ready = gateways().filter(|(id, member)| {
            member.is_active()
                && self
                    .reports
                    .get(id)
                    .is_some_and(|report| !report.is_partitioned() && !report.is_full())
        });
        gateways().count() > 1 && ready.map(|(id, _)| id).eq([node])
    }

    /// Returns whether a drained node leads a group while a link is cut.
    pub(super) fn leads_across_cut(&self, node: NodeId) -> bool {
        let is_leader_of =
            |shard: &ShardId| self.owner(*shard).is_some_and(|(owner, _)| owner == node);
        !self.cut_links.is_empty()
            && self.map.nodes.get(&node).is_some_and(Node::is_drained)
            && self.map.shards.keys().any(is_leader_of)
    }

    /// Explains why a drain could not finish: the node would lose its clients, but keep the groups
    /// whose other replicas are cut from each other.
    pub(crate) fn drain_blocker(&self, node: NodeId) -> Option<String> {
        let is_connected =
            |nodes: &BTreeSet<NodeId>| self.max_reachable_count(nodes) == nodes.len();
        let mut groups = BTreeSet::new();
        for (&shard, assignment) in &self.map.shards {
            let mut candidates = assignment.voters();
            candidates.retain(|id| self.map.nodes.get(id).is_some_and(Node::is_active));
            let was_connected = is_connected(&candidates);
            candidates.remove(&node);
            if was_connected && !is_connected(&candidates) {
                groups.insert(shard);
            }
        }

        (!groups.is_empty()).then(|| {
            format!(
                "cannot drain node {node}, because only it reaches all replicas of {}: first restore the cut link \
                 that `umbel ctl node list` shows, or drain one of its ends",
                describe_groups(&groups)
            )
        })
    }

    pub(crate) fn is_linked(&self, a: NodeId, b: NodeId) -> bool {
        !self.cut_links.contains(&(a, b)) && !self.cut_links.contains(&(b, a))
    }

    /// Returns how many of the nodes one of them reaches, including itself.
    fn max_reachable_count(&self, nodes: &BTreeSet<NodeId>) -> usize {
        let reachable_count = |leader: &NodeId| {
            nodes
                .iter()
                .filter(|node| self.is_linked(*leader, **node))
                .count()
        };
        nodes.iter().map(reachable_count).max().unwrap_or(0)
    }

    /// Describes the single nodes and zones whose failure ends a quorum even if all others are healthy.
    pub(super) fn quorum_warnings(&self) -> Vec<String> {
        // A standalone node promises no redundancy.
        if !self.map.shards.contains_key(&ShardId::META) {
            return Vec::new();
        }

        let mut under_replicated = BTreeSet::new();
        let mut by_zone = BTreeMap::<&str, BTreeSet<ShardId>>::new();
        for Quorum { shard, voters, .. } in self.quorums() {
            if voters.len() < REPLICAS {
                under_replicated.insert(shard);
                continue;
            }
            let zones = voters
                .iter()
                .filter_map(|node| Some(self.map.nodes.get(node)?.profile.zone.as_str()));
            for zone in zones.clone().filter(|zone| !zone.is_empty()) {
                if zones.clone().filter(|other| *other == zone).count() * 2 >= voters.len() {
                    by_zone.entry(zone).or_default().insert(shard);
                }
            }
        }

        let mut warnings = Vec::new();
        if !under_replicated.is_empty() {
            warnings.push(format!(
                "the failure of one node ends the quorum of {}: run at least three nodes, and wait for their replicas",
                describe_groups(&under_replicated)
            ));
        }
        warnings.extend(by_zone.iter().map(|(zone, groups)| {
            format!("the failure of zone `{zone}` ends the quorum of {}: spread the nodes evenly over three zones", describe_groups(groups))
        }));

        let configured_replicas = replica_count(&self.map);
        let shard_node_count = self
            .map
            .members()
            .filter(|(_, node)| node.profile.roles.shards)
            .count();
        if configured_replicas > REPLICAS && shard_node_count < configured_replicas {
            warnings.push(format!(
                "{configured_replicas} replicas are configured, but only {shard_node_count} nodes hold shards: add nodes"
            ));
        }

        let voters = self
            .map
            .members()
            .filter(|(_, node)| node.profile.roles.voter)
            .count();
        if configured_replicas > REPLICAS
            && shard_node_count >= configured_replicas
            && voters < configured_replicas
        {
            warnings.push(format!("{configured_replicas} replicas are configured, but only {voters} nodes have the role `voter`: add voters"));
        }
        warnings
    }

    /// Counts the groups that this node waits for before it is ready. `None` while that is unknown.
    ///
    /// The assignments change a few at a time, so a new node also waits for its target placement.
    pub(crate) fn missing_replicas(&self, is_new_node: bool) -> Option<usize> {
        if !self.is_complete() {
            return None;
        }

        let local_node = self
            .map
            .nodes
            .get(&self.node_id)
            .filter(|node| node.state != NodeState::Joining)?;
        let down_nodes: BTreeSet<_> = self
            .map
            .members()
            .map(|(id, _)| id)
            .filter(|id| !self.reports.contains_key(id))
            .collect();
        // Only the meta leader knows whether it has begun to replace the nodes that are down.
        let mut targets = vec![target(&self.map, &down_nodes, &BTreeSet::new())];
        targets.extend(
            self.map
                .settings
                .replace_after
                .map(|_| target(&self.map, &down_nodes, &down_nodes)),
        );

        // Other nodes can take over some replicas of the node that this one replaces.
        let is_predecessor = |node: &NodeId| {
            self.map
                .departures
                .get(node)
                .is_some_and(|departure| departure.removed_at <= local_node.admitted_at)
        };

        let is_missing = |quorum: &&Quorum| {
            let shard_targets = || {
                targets
                    .iter()
                    .filter_map(|by_shard| by_shard.get(&quorum.shard))
            };
            let is_rebuilding = quorum.voters.iter().any(is_predecessor)
                || shard_targets().all(|target| quorum.is_smaller_than(target, &down_nodes));
            let has_owner = self.owner(quorum.shard).is_some();
            let is_quorum = |count: usize| count * 2 > quorum.voters.len();
            let is_electing =
                !has_owner && is_quorum(quorum.voters.intersection(&quorum.healthy).count());

            if quorum.voters.contains(&self.node_id) {
                let local_replica = self
                    .replicas(quorum.shard)
                    .find(|(node, _)| *node == self.node_id);
                // Another replica serves a shard that is damaged here.
                let is_behind = local_replica.is_none_or(|(_, replica)| {
                    replica.is_running() && !self.is_current(replica, true)
                });
                // The lag is unknown without an owner.
                return is_behind || is_electing || (is_new_node && has_owner && is_rebuilding);
            }

            // A shard that only a repair can revive must not block the node permanently.
            let can_return =
                |node: &&NodeId| down_nodes.contains(node) || quorum.healthy.contains(node);
            let can_move = has_owner
                || self.map.repairs.pending(quorum.shard).is_some()
                || is_quorum(quorum.voters.iter().filter(can_return).count());
            let is_target = shard_targets().all(|target| target.replicas.contains(&self.node_id));
            is_new_node && can_move && (is_target || is_rebuilding)
        };

        Some(self.quorums().iter().filter(is_missing).count())
    }

    /// Returns whether the meta leader has reported, and each node with replicas unless it is down.
    /// Just after a start, the links to running nodes are not up yet.
    fn is_complete(&self) -> bool {
        let may_run = |node: NodeId| {
            self.peers
                .iter()
                .any(|peer| peer.node == node && peer.reachability != Reachability::Gone)
        };
        self.owner(ShardId::META).is_some()
            && self
                .map
                .replica_holders()
                .all(|node| self.reports.contains_key(&node) || !may_run(node))
    }
}

fn describe_groups(groups: &BTreeSet<ShardId>) -> String {
    let has_meta = groups.contains(&ShardId::META);
    let shards = match groups.len() - usize::from(has_meta) {
        0 => return "the meta group".to_owned(),
        1 => "1 shard".to_owned(),
        count => format!("{count} shards"),
    };
    if has_meta {
        format!("{shards} and the meta group")
    } else {
        shards
    }
}
