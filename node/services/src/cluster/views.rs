//! Operator views of nodes and shards: compares the cluster map with the reported state.

mod redundancy;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use umbel_core::{
    cluster::{self, ClusterMap, NodeState as Stage},
    ids::{NodeId, ShardId},
    placement::replica_count,
};
use umbel_storage::nodes::{Peer, Reachability};

use super::{
    model::{Cluster, Copy, GossipKey, Node, NodeState, Shard, ShardState},
    report::{NodeReport, ReplicaReport},
};

/// Lag in log entries above which a replica is far behind. A batch or two is normal under load.
const LAG_MAX: u64 = 1000;
/// Status text of a node that is being removed.
const LEAVING_MESSAGE: &str = "its replicas and its data move to other nodes, then it is removed";

/// Observed cluster state at one point in time.
pub(super) struct ClusterObservation {
    pub me: NodeId,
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
        let count = |n: usize| n as u64;
        let (nodes, shards) = (self.nodes(), self.shards());
        let up = |node: &&Node| !matches!(node.state, NodeState::Down | NodeState::Unreachable);
        let served =
            |shard: &&Shard| !matches!(shard.state, ShardState::NoQuorum | ShardState::NoOwner);
        Cluster {
            id: self
                .map
                .identity
                .map(|identity| identity.cluster.to_string()),
            me: self.me.0,
            meta_leader: self
                .map
                .shards
                .get(&ShardId::META)
                .and_then(|_| self.owner(ShardId::META))
                .map(|(node, _)| node.0),
            map_version: self.map.counters.revision,
            nodes: count(nodes.len()),
            nodes_up: count(nodes.iter().filter(up).count()),
            shards: count(shards.len()),
            shards_served: count(shards.iter().filter(served).count()),
            shards_ok: count(shards.iter().filter(|s| s.state == ShardState::Ok).count()),
            replace_after_seconds: self.map.settings.replace_after.map(|after| after.as_secs()),
            gossip_key: self.gossip_key(),
            replicas: count(replica_count(&self.map)),
            safe_to_stop: nodes
                .iter()
                .filter(up)
                .filter(|node| node.safe_to_stop)
                .map(|node| node.id)
                .collect(),
            warnings: self.quorum_warnings(),
            held_release: self.map.held_release().map(|held| held.to_string()),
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
        let (state, why) = self.evaluate_node(id, node, report);
        // An unresponsive node is still a member of its Raft groups.
        let held = report.is_none().then(|| self.replica_count(id));
        let copies = report.map_or(&[][..], |report| &report.copies);
        let copies = copies.iter().filter(|copy| copy.shard != ShardId::META);
        let behind = |copy: &ReplicaReport| self.lag(copy).unwrap_or_default();
        let profile = &node.profile;
        let roles = profile.roles.to_string();
        // Port 0 marks a standalone node.
        let address = profile.addresses.link;
        Node {
            id: id.0,
            state,
            why,
            is_me: id == self.me,
            draining: matches!(
                node.state,
                Stage::Draining | Stage::Drained | Stage::Leaving
            ),
            drained: matches!(node.state, Stage::Drained | Stage::Leaving),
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
            owned: copies.clone().filter(|copy| copy.term.is_some()).count() as u64,
            copies: held.unwrap_or_else(|| copies.clone().count()) as u64,
            lag: copies.map(behind).sum(),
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
        let counts = shards.filter(|(id, row)| match self.members(**id) {
            Some((voters, learners)) => voters.contains(&node) || learners.contains(&node),
            None => row.includes(node),
        });
        counts.count()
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
        let mut why = report.ailments.clone();
        let running = |copy: &&ReplicaReport| !copy.is_running();
        for copy in report.copies.iter().filter(running) {
            let detail = copy.damage.as_deref().unwrap_or("its group is stopped");
            why.push(format!("shard {}: {detail}", copy.shard));
        }
        let far = |copy: &&ReplicaReport| self.lag(copy).is_some_and(|lag| lag > LAG_MAX);
        let late = report.copies.iter().filter(far).count();
        if late > 0 {
            why.push(format!("{late} replicas are far behind"));
        }
        let is_sound = why.iter().all(|why| {
            why.starts_with(super::LOW_DISK_PREFIX)
                || why.starts_with(crate::history::clickhouse::WARNING_PREFIX)
        });
        let is_led =
            !self.map.shards.contains_key(&ShardId::META) || self.owner(ShardId::META).is_some();
        if !is_led {
            why.push("it is not part of a quorum".to_owned());
        }
        let stage = match node.state {
            Stage::Draining => Some("its shards and clients are moving to other nodes".to_owned()),
            Stage::Drained if self.leads_across_cut(id) => {
                Some("it is drained, but leads in place of nodes with a cut link".to_owned())
            },
            Stage::Drained => Some("it is drained and owns nothing".to_owned()),
            Stage::Leaving => Some(LEAVING_MESSAGE.to_owned()),
            Stage::Joining | Stage::Active | Stage::Removed => None,
        };
        why.extend(stage);
        let verdict = match (is_sound, node.state) {
            (false, _) => NodeState::Degraded,
            (true, Stage::Draining | Stage::Leaving) => NodeState::Draining,
            (true, Stage::Drained) => NodeState::Drained,
            (true, Stage::Joining | Stage::Active | Stage::Removed) if !is_led => {
                NodeState::Degraded
            },
            (true, Stage::Joining | Stage::Active | Stage::Removed) => NodeState::Up,
        };
        (verdict, why)
    }

    /// Evaluates a node that sent no report.
    fn evaluate_unresponsive(&self, id: NodeId, node: &cluster::Node) -> (NodeState, Vec<String>) {
        if node.state == Stage::Joining {
            let why = "it has joined but has not been started yet";
            return (NodeState::Down, vec![why.to_owned()]);
        }
        let peer = self.peers.iter().find(|peer| peer.node == id);
        let (state, why) = match peer.map(|peer| peer.reach) {
            Some(Reachability::Connected) => {
                (NodeState::Degraded, "its link is up and it does not answer")
            },
            Some(Reachability::Unreachable) => (NodeState::Unreachable, "the link to it is down"),
            Some(Reachability::Gone) | None => (NodeState::Down, "there is no link to it"),
        };
        let mut why = vec![why.to_owned()];
        if node.state == Stage::Leaving {
            why.push(LEAVING_MESSAGE.to_owned());
        }
        (state, why)
    }

    fn meta_role(&self, id: NodeId) -> Option<String> {
        let row = self.map.shards.get(&ShardId::META)?;
        if self.owner(ShardId::META).map(|(owner, _)| owner) == Some(id) {
            return Some("leader".to_owned());
        }
        // The map has the plan. A planned voter does not count for quorum until the group has promoted it.
        let (voters, learners) = self
            .members(ShardId::META)
            .unwrap_or_else(|| (row.replicas.clone(), row.learners.clone()));
        let part = match (voters.contains(&id), learners.contains(&id)) {
            (true, _) => "voter",
            (false, true) => "learner",
            (false, false) => return None,
        };
        Some(part.to_owned())
    }

    /// Returns the owner with the highest reported term.
    fn owner(&self, shard: ShardId) -> Option<(NodeId, &ReplicaReport)> {
        let copies = self.replicas(shard);
        let owners = copies.filter(|(_, copy)| copy.term.is_some());
        owners.max_by_key(|(_, copy)| copy.term)
    }

    fn replicas(&self, shard: ShardId) -> impl Iterator<Item = (NodeId, &ReplicaReport)> {
        self.reports.iter().filter_map(move |(node, report)| {
            let copy = report.copies.iter().find(|copy| copy.shard == shard)?;
            Some((*node, copy))
        })
    }

    /// Returns the number of entries by which a replica trails the owner's log.
    fn lag(&self, copy: &ReplicaReport) -> Option<u64> {
        let (_, owner) = self.owner(copy.shard)?;
        Some(owner.last_log?.saturating_sub(copy.applied))
    }

    fn shard(&self, id: ShardId) -> Shard {
        let planned = self.map.shards.get(&id);
        let preferred = planned.and_then(cluster::Assignment::preferred);
        // A drained node is not expected to own shards until it is undrained.
        let is_drained = |id: &NodeId| {
            self.map
                .nodes
                .get(id)
                .is_some_and(cluster::Node::is_drained)
        };
        let preferred = preferred.filter(|id| !is_drained(id));
        let plan: BTreeSet<NodeId> = planned
            .into_iter()
            .flat_map(|row| row.replicas.iter().chain(&row.learners).copied())
            .collect();
        let owner = self.owner(id);
        let (voters, learners) = self.members(id).unwrap_or_else(|| {
            let row = planned.cloned().unwrap_or_default();
            (row.replicas, row.learners)
        });
        let holders: BTreeSet<NodeId> = voters.iter().chain(&learners).copied().collect();
        let (mut state, mut why) = self.evaluate_shard(id, &voters, &holders, &plan);
        if let Some(rebuild) = self.map.repairs.pending(id) {
            state = ShardState::NoQuorum;
            let source = rebuild.source;
            why = vec![self.replica(id, source).damage.map_or_else(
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
            why,
            owner: owner.map(|(node, _)| node.0),
            preferred: preferred.map(|node| node.0),
            term: owner.and_then(|(_, copy)| Some(copy.term?.0)),
            copies: holders.iter().map(|node| self.replica(id, *node)).collect(),
            planned: plan.iter().map(|node| node.0).collect(),
        }
    }

    fn replica(&self, shard: ShardId, node: NodeId) -> Copy {
        let found = self.replicas(shard).find(|(holder, _)| *holder == node);
        let Some((_, copy)) = found else {
            return Copy {
                node: node.0,
                role: "unknown".to_owned(),
                applied: None,
                lag: None,
                damage: None,
            };
        };
        Copy {
            node: node.0,
            role: copy.role.clone(),
            applied: Some(copy.applied),
            lag: self.lag(copy),
            damage: copy.damage.clone(),
        }
    }

    /// Returns voters and learners according to the owner, or else to the replica with the longest
    /// log. A promotion counts only when all responding voters know it, because the owner may fail.
    fn members(&self, shard: ShardId) -> Option<(Vec<NodeId>, Vec<NodeId>)> {
        let owner = self.owner(shard).and_then(|(_, copy)| copy.members.clone());
        let (voters, mut learners) = owner.or_else(|| {
            let known = self
                .replicas(shard)
                .filter(|(_, copy)| copy.members.is_some());
            let furthest = known.max_by_key(|(_, copy)| copy.last_log)?;
            furthest.1.members.clone()
        })?;

        let unconfirmed: BTreeSet<_> = self
            .replicas(shard)
            .filter(|(node, _)| voters.contains(node))
            .filter_map(|(_, replica)| replica.members.as_ref())
            .flat_map(|(_, learners)| learners)
            .collect();
        let (pending, voters): (Vec<_>, _) = voters
            .into_iter()
            .partition(|node| unconfirmed.contains(node));
        learners.extend(pending);
        Some((voters, learners))
    }

    fn evaluate_shard(
        &self,
        id: ShardId,
        voters: &[NodeId],
        holders: &BTreeSet<NodeId>,
        plan: &BTreeSet<NodeId>,
    ) -> (ShardState, Vec<String>) {
        let copies: BTreeMap<NodeId, &ReplicaReport> = self.replicas(id).collect();
        let runs = |node: &&NodeId| copies.get(node).is_some_and(|copy| copy.is_running());
        let silent: Vec<String> = voters
            .iter()
            .filter(|node| !runs(node))
            .map(
                |node| match copies.get(node).and_then(|copy| copy.damage.as_ref()) {
                    Some(damage) => format!("node {node}: {damage}"),
                    None => format!("node {node} does not answer"),
                },
            )
            .collect();
        let running = voters.len() - silent.len();
        let mut why = Vec::new();
        if self.owner(id).is_none() {
            let state = if running * 2 > voters.len() {
                let is_led = copies.values().any(|copy| copy.is_leader());
                why.push(if is_led {
                    "its owner does not serve yet".to_owned()
                } else {
                    "no owner is elected yet".to_owned()
                });
                ShardState::NoOwner
            } else {
                why.push(format!("{running} of {} voters answer", voters.len()));
                ShardState::NoQuorum
            };
            why.extend(silent);
            return (state, why);
        }
        let is_full = |node: &&NodeId| self.reports.get(node).is_some_and(NodeReport::is_full);
        let full = voters.iter().filter(is_full).count();
        if full * 2 >= voters.len() && full > 0 {
            why.push(format!(
                "it rejects writes: the disks of {full} of its {} replicas are full",
                voters.len()
            ));
        } else if full > 0 {
            why.push(format!(
                "{full} of its {} replicas is on a full disk: if it loses another one, it rejects writes",
                voters.len()
            ));
        }
        let late = copies.iter().filter(|(node, copy)| {
            holders.contains(node) && self.lag(copy).is_some_and(|lag| lag > LAG_MAX)
        });
        let late = late.map(|(node, _)| format!("the replica on node {node} is far behind"));
        why.extend(silent.into_iter().chain(late));
        if !why.is_empty() {
            return (ShardState::Degraded, why);
        }
        let wanted = self.target_replicas();
        if voters.len() < wanted {
            let why = format!("it has {} of {wanted} replicas so far", voters.len());
            return (ShardState::Moving, vec![why]);
        }
        if holders != plan {
            let plan: Vec<_> = plan.iter().map(ToString::to_string).collect();
            return (
                ShardState::Moving,
                vec![format!("replicas move to nodes {}", plan.join(", "))],
            );
        }
        (ShardState::Ok, why)
    }
}

impl ClusterObservation {
    /// Returns the target replica count for the current nodes.
    fn target_replicas(&self) -> usize {
        let holds = |node: &cluster::Node| node.is_active() && node.profile.roles.shards;
        let holders = self.map.members().filter(|(_, node)| holds(node)).count();
        holders.clamp(1, replica_count(&self.map))
    }
}

#[cfg(test)]
mod tests;
