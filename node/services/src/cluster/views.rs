//! Operator views of nodes and shards: compares the cluster map with the reported state.

mod redundancy;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use umbel_core::{
    cluster::{self, ClusterMap, NodeState as MapNodeState},
    ids::{NodeId, ShardId},
    placement::replica_count,
};
use umbel_storage::nodes::{Peer, Reachability};

use super::{
    model::{Cluster, GossipKey, Node, NodeState, Replica, Shard, ShardState},
    report::{NodeReport, ReplicaReport},
};

/// Lag in log entries above which a replica is far behind. A batch or two is normal under load.
const LAG_MAX: u64 = 1000;
/// Status text of a node that is being removed.
const LEAVING_MESSAGE: &str = "its replicas and its data move to other nodes, then it is removed";

/// Observed cluster state at one point in time.
pub(super) struct ClusterObservation {
    pub node_id: NodeId,
    /// Desired state.
    pub map: Arc<ClusterMap>,
    /// Reachability of the peers.
    pub peers: Vec<Peer>,
    /// Pairs of running nodes that cannot reach each other.
    pub cut_links: Vec<(NodeId, NodeId)>,
    /// Received reports, including this node's.
    pub reports: BTreeMap<NodeId, NodeReport>,
}

impl ClusterObservation {
    pub(super) fn cluster(&self) -> Cluster {
        let to_u64 = |n: usize| n as u64;
        let nodes = self.nodes();
        let shards = self.shards();
        let is_up = |node: &&Node| !matches!(node.state, NodeState::Down | NodeState::Unreachable);
        let is_served =
            |shard: &&Shard| !matches!(shard.state, ShardState::NoQuorum | ShardState::NoOwner);

        Cluster {
            id: self
                .map
                .identity
                .map(|identity| identity.cluster.to_string()),
            me: self.node_id.0,
            meta_leader: self
                .map
                .shards
                .get(&ShardId::META)
                .and_then(|_| self.owner(ShardId::META))
                .map(|(node, _)| node.0),
            map_version: self.map.counters.revision,
            nodes: to_u64(nodes.len()),
            nodes_up: to_u64(nodes.iter().filter(is_up).count()),
            shards: to_u64(shards.len()),
            shards_served: to_u64(shards.iter().filter(is_served).count()),
            shards_ok: to_u64(shards.iter().filter(|s| s.state == ShardState::Ok).count()),
            replace_after_seconds: self.map.settings.replace_after.map(|delay| delay.as_secs()),
            gossip_key: self.gossip_key(),
            replicas: to_u64(replica_count(&self.map)),
            safe_to_stop: nodes
                .iter()
                .filter(is_up)
                .filter(|node| node.safe_to_stop)
                .map(|node| node.id)
                .collect(),
            warnings: self.quorum_warnings(),
            held_release: self.map.held_release().map(|release| release.to_string()),
        }
    }

    fn gossip_key(&self) -> Option<GossipKey> {
        let (_, newest) = self.map.gossip_keys.last_key_value()?;
        Some(GossipKey {
            created_at: newest.created_at.into(),
            rotating: self.map.is_rotating_key(),
        })
    }

    pub(super) fn nodes(&self) -> Vec<Node> {
        let members = self.map.members();
        let quorums = self.quorums();
        members
            .map(|(id, node)| self.node(id, node, self.stop_blocker(&quorums, id)))
            .collect()
    }

    pub(super) fn shards(&self) -> Vec<Shard> {
        let shards = self.map.shards.keys().filter(|id| **id != ShardId::META);
        shards.map(|id| self.shard(*id)).collect()
    }

    fn node(&self, id: NodeId, node: &cluster::Node, stop_blocked: Option<String>) -> Node {
        let report = self.reports.get(&id);
        let (state, reasons) = self.evaluate_node(id, node, report);

        // An unresponsive node is still a member of its Raft groups.
        let replica_count = report.is_none().then(|| self.replica_count(id));
        let replicas = report.map_or(&[][..], |report| &report.replicas);
        let replicas = replicas
            .iter()
            .filter(|replica| replica.shard != ShardId::META);
        let lag_of = |replica: &ReplicaReport| self.lag(replica).unwrap_or_default();

        let profile = &node.profile;
        let roles = profile.roles.to_string();
        // Port 0 marks a standalone node.
        let address = profile.addresses.link;

        Node {
            id: id.0,
            state,
            why: reasons,
            is_me: id == self.node_id,
            draining: matches!(
                node.state,
                MapNodeState::Draining | MapNodeState::Drained | MapNodeState::Leaving
            ),
            drained: matches!(node.state, MapNodeState::Drained | MapNodeState::Leaving),
            removal_blocked: None,
            name: self
                .map
                .names
                .iter()
                .find(|(_, holder)| holder.node == id)
                .map(|(name, _)| name.clone()),
            safe_to_stop: stop_blocked.is_none(),
            stop_blocked,
            address: (address.port() != 0).then(|| address.to_string()),
            zone: profile.zone.clone(),
            roles: roles.split(',').map(str::to_owned).collect(),
            version: report.map(|report| report.version.clone()),
            meta: self.meta_role(id),
            owned: replicas
                .clone()
                .filter(|replica| replica.term.is_some())
                .count() as u64,
            copies: replica_count.unwrap_or_else(|| replicas.clone().count()) as u64,
            lag: replicas.map(lag_of).sum(),
            connections: report.map_or(0, |report| report.connections),
            started_at: report.map(|report| report.started_at.into()),
        }
    }

    /// Counts the shards that have a replica on this node.
    fn replica_count(&self, node: NodeId) -> usize {
        let shards = self
            .map
            .shards
            .iter()
            .filter(|(id, _)| **id != ShardId::META);
        let hosted = shards.filter(|(id, assignment)| match self.members(**id) {
            Some((voters, learners)) => voters.contains(&node) || learners.contains(&node),
            None => assignment.includes(node),
        });
        hosted.count()
    }

    /// Returns a node's health and its problems, worst first.
    fn evaluate_node(
        &self,
        id: NodeId,
        node: &cluster::Node,
        report: Option<&NodeReport>,
    ) -> (NodeState, Vec<String>) {
        let Some(report) = report else {
            return self.evaluate_unresponsive(id, node);
        };

        let mut reasons = report.problems.clone();
        let is_stopped = |replica: &&ReplicaReport| !replica.is_running();
        for replica in report.replicas.iter().filter(is_stopped) {
            let detail = replica
                .quarantine_reason
                .as_deref()
                .unwrap_or("its group is stopped");
            reasons.push(format!("shard {}: {detail}", replica.shard));
        }
        let is_lagging =
            |replica: &&ReplicaReport| self.lag(replica).is_some_and(|lag| lag > LAG_MAX);
        let lagging_count = report.replicas.iter().filter(is_lagging).count();
        if lagging_count > 0 {
            reasons.push(format!("{lagging_count} replicas are far behind"));
        }

        let is_healthy = reasons.iter().all(|reasons| {
            reasons.starts_with(super::LOW_DISK_PREFIX)
                || reasons.starts_with(crate::history::clickhouse::WARNING_PREFIX)
        });
        let has_meta_leader =
            !self.map.shards.contains_key(&ShardId::META) || self.owner(ShardId::META).is_some();
        if !has_meta_leader {
            reasons.push("it is not part of a quorum".to_owned());
        }

        let stage_message = match node.state {
            MapNodeState::Draining => {
                Some("its shards and clients are moving to other nodes".to_owned())
            },
            MapNodeState::Drained if self.leads_across_cut(id) => {
                Some("it is drained, but leads in place of nodes with a cut link".to_owned())
            },
            MapNodeState::Drained => Some("it is drained and owns nothing".to_owned()),
            MapNodeState::Leaving => Some(LEAVING_MESSAGE.to_owned()),
            MapNodeState::Joining | MapNodeState::Active | MapNodeState::Removed => None,
        };
        reasons.extend(stage_message);

        let state = match (is_healthy, node.state) {
            (false, _) => NodeState::Degraded,
            (true, MapNodeState::Draining | MapNodeState::Leaving) => NodeState::Draining,
            (true, MapNodeState::Drained) => NodeState::Drained,
            (true, MapNodeState::Joining | MapNodeState::Active | MapNodeState::Removed)
                if !has_meta_leader =>
            {
                NodeState::Degraded
            },
            (true, MapNodeState::Joining | MapNodeState::Active | MapNodeState::Removed) => {
                NodeState::Up
            },
        };
        (state, reasons)
    }

    /// Evaluates a node that sent no report.
    fn evaluate_unresponsive(&self, id: NodeId, node: &cluster::Node) -> (NodeState, Vec<String>) {
        if node.state == MapNodeState::Joining {
            let reason = "it has joined but has not been started yet";
            return (NodeState::Down, vec![reason.to_owned()]);
        }

        let peer = self.peers.iter().find(|peer| peer.node == id);
        let (state, reason) = match peer.map(|peer| peer.reachability) {
            Some(Reachability::Connected) => {
                (NodeState::Degraded, "its link is up and it does not answer")
            },
            Some(Reachability::Unreachable) => (NodeState::Unreachable, "the link to it is down"),
            Some(Reachability::Gone) | None => (NodeState::Down, "there is no link to it"),
        };

        let mut reason = vec![reason.to_owned()];
        if node.state == MapNodeState::Leaving {
            reason.push(LEAVING_MESSAGE.to_owned());
        }
        (state, reason)
    }

    fn meta_role(&self, id: NodeId) -> Option<String> {
        let assignment = self.map.shards.get(&ShardId::META)?;
        if self.owner(ShardId::META).map(|(owner, _)| owner) == Some(id) {
            return Some("leader".to_owned());
        }

        // The map has the plan. A planned voter does not count for quorum until the group has promoted it.
        let (voters, learners) = self
            .members(ShardId::META)
            .unwrap_or_else(|| (assignment.replicas.clone(), assignment.learners.clone()));
        let role = match (voters.contains(&id), learners.contains(&id)) {
            (true, _) => "voter",
            (false, true) => "learner",
            (false, false) => return None,
        };
        Some(role.to_owned())
    }

    /// Returns the owner with the highest reported term.
    fn owner(&self, shard: ShardId) -> Option<(NodeId, &ReplicaReport)> {
        let replicas = self.replicas(shard);
        let owners = replicas.filter(|(_, replica)| replica.term.is_some());
        owners.max_by_key(|(_, replica)| replica.term)
    }

    fn replicas(&self, shard: ShardId) -> impl Iterator<Item = (NodeId, &ReplicaReport)> {
        self.reports.iter().filter_map(move |(node, report)| {
            let replica = report
                .replicas
                .iter()
                .find(|replica| replica.shard == shard)?;
            Some((*node, replica))
        })
    }

    /// Returns the number of entries by which a replica trails the owner's log.
    fn lag(&self, replica: &ReplicaReport) -> Option<u64> {
        let (_, owner) = self.owner(replica.shard)?;
        Some(owner.last_log?.saturating_sub(replica.applied))
    }

    fn shard(&self, id: ShardId) -> Shard {
        let assignment = self.map.shards.get(&id);
        let preferred = assignment.and_then(cluster::Assignment::preferred);
        // A drained node is not expected to own shards until it is undrained.
        let is_drained = |id: &NodeId| {
            self.map
                .nodes
                .get(id)
                .is_some_and(cluster::Node::is_drained)
        };
        let preferred = preferred.filter(|id| !is_drained(id));

        let planned_nodes: BTreeSet<NodeId> = assignment
            .into_iter()
            .flat_map(|assignment| {
                assignment
                    .replicas
                    .iter()
                    .chain(&assignment.learners)
                    .copied()
            })
            .collect();
        let owner = self.owner(id);
        let (voters, learners) = self.members(id).unwrap_or_else(|| {
            let assignment = assignment.cloned().unwrap_or_default();
            (assignment.replicas, assignment.learners)
        });
        let replica_nodes: BTreeSet<NodeId> = voters.iter().chain(&learners).copied().collect();

        let (mut state, mut reasons) =
            self.evaluate_shard(id, &voters, &replica_nodes, &planned_nodes);
        if let Some(rebuild) = self.map.repairs.pending(id) {
            state = ShardState::NoQuorum;
            let source = rebuild.source;
            reasons = vec![self.replica(id, source).damage.map_or_else(
                || {
                    format!(
                        "a repair rebuilds it on node {source}, once all nodes with replicas are up"
                    )
                },
                |damage| format!("its repair is blocked on node {source}: {damage}"),
            )];
        }

        Shard {
            id: id.0,
            state,
            why: reasons,
            owner: owner.map(|(node, _)| node.0),
            preferred: preferred.map(|node| node.0),
            term: owner.and_then(|(_, replica)| Some(replica.term?.0)),
            copies: replica_nodes
                .iter()
                .map(|node| self.replica(id, *node))
                .collect(),
            planned: planned_nodes.iter().map(|node| node.0).collect(),
        }
    }

    fn replica(&self, shard: ShardId, node: NodeId) -> Replica {
        let entry = self.replicas(shard).find(|(node_id, _)| *node_id == node);
        let Some((_, replica)) = entry else {
            return Replica {
                node: node.0,
                role: "unknown".to_owned(),
                applied: None,
                lag: None,
                damage: None,
            };
        };

        Replica {
            node: node.0,
            role: replica.role.clone(),
            applied: Some(replica.applied),
            lag: self.lag(replica),
            damage: replica.quarantine_reason.clone(),
        }
    }

    /// Returns voters and learners according to the owner, or else to the replica with the longest
    /// log. A promotion counts only when all responding voters know it, because the owner may fail.
    fn members(&self, shard: ShardId) -> Option<(Vec<NodeId>, Vec<NodeId>)> {
        let owner_members = self
            .owner(shard)
            .and_then(|(_, report)| report.members.clone());
        let (voters, mut learners) = owner_members.or_else(|| {
            let with_members = self
                .replicas(shard)
                .filter(|(_, report)| report.members.is_some());
            let most_recent = with_members.max_by_key(|(_, report)| report.last_log)?;
            most_recent.1.members.clone()
        })?;

        let reported_learners: BTreeSet<_> = self
            .replicas(shard)
            .filter(|(node, _)| voters.contains(node))
            .filter_map(|(_, replica)| replica.members.as_ref())
            .flat_map(|(_, learners)| learners)
            .collect();
        let (unconfirmed_voters, voters): (Vec<_>, _) = voters
            .into_iter()
            .partition(|node| reported_learners.contains(node));
        learners.extend(unconfirmed_voters);
        Some((voters, learners))
    }

    fn evaluate_shard(
        &self,
        id: ShardId,
        voters: &[NodeId],
        replica_nodes: &BTreeSet<NodeId>,
        planned_nodes: &BTreeSet<NodeId>,
    ) -> (ShardState, Vec<String>) {
        let replicas: BTreeMap<NodeId, &ReplicaReport> = self.replicas(id).collect();
        let is_running = |node: &&NodeId| {
            replicas
                .get(node)
                .is_some_and(|replica| replica.is_running())
        };
        let unresponsive_reasons: Vec<String> = voters
            .iter()
            .filter(|node| !is_running(node))
            .map(|node| {
                match replicas
                    .get(node)
                    .and_then(|replica| replica.quarantine_reason.as_ref())
                {
                    Some(quarantine_reason) => format!("node {node}: {quarantine_reason}"),
                    None => format!("node {node} does not answer"),
                }
            })
            .collect();
        let running_count = voters.len() - unresponsive_reasons.len();

        let mut reasons = Vec::new();
        if self.owner(id).is_none() {
            let state = if running_count * 2 > voters.len() {
                let has_leader = replicas.values().any(|replica| replica.is_leader());
                reasons.push(if has_leader {
                    "its owner does not serve yet".to_owned()
                } else {
                    "no owner is elected yet".to_owned()
                });
                ShardState::NoOwner
            } else {
                reasons.push(format!("{running_count} of {} voters answer", voters.len()));
                ShardState::NoQuorum
            };
            reasons.extend(unresponsive_reasons);
            return (state, reasons);
        }

        let is_full = |node: &&NodeId| self.reports.get(node).is_some_and(NodeReport::is_full);
        let full_disks = voters.iter().filter(is_full).count();
        if full_disks * 2 >= voters.len() && full_disks > 0 {
            reasons.push(format!(
                "it rejects writes: the disks of {full_disks} of its {} replicas are full",
                voters.len()
            ));
        } else if full_disks > 0 {
            reasons.push(format!(
                "{full_disks} of its {} replicas is on a full disk: if it loses another one, it rejects writes",
                voters.len()
            ));
        }

        let lagging = replicas.iter().filter(|(node, replica)| {
            replica_nodes.contains(node) && self.lag(replica).is_some_and(|lag| lag > LAG_MAX)
        });
        let lagging = lagging.map(|(node, _)| format!("the replica on node {node} is far behind"));
        reasons.extend(unresponsive_reasons.into_iter().chain(lagging));
        if !reasons.is_empty() {
            return (ShardState::Degraded, reasons);
        }

        let target_count = self.target_replicas();
        if voters.len() < target_count {
            let reasons = format!("it has {} of {target_count} replicas so far", voters.len());
            return (ShardState::Moving, vec![reasons]);
        }
        if replica_nodes != planned_nodes {
            let planned_nodes: Vec<_> = planned_nodes.iter().map(ToString::to_string).collect();
            return (
                ShardState::Moving,
                vec![format!(
                    "replicas move to nodes {}",
                    planned_nodes.join(", ")
                )],
            );
        }
        (ShardState::Ok, reasons)
    }
}

impl ClusterObservation {
    /// Returns the target replica count for the current nodes.
    fn target_replicas(&self) -> usize {
        let holds_shards = |node: &cluster::Node| node.is_active() && node.profile.roles.shards;
        let shard_node_count = self
            .map
            .members()
            .filter(|(_, node)| holds_shards(node))
            .count();
        shard_node_count.clamp(1, replica_count(&self.map))
    }
}

#[cfg(test)]
mod tests;
