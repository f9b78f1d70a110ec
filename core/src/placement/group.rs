//! Plans the steps for one Raft group.
//!
//! A replica moves in this order:
//!
//! 1. The assignment names the new node.
//! 2. The node creates an empty replica, becomes a learner and catches up.
//! 3. A leader that stays in the group swaps the voters in one membership change.
//! 4. The old node deletes its replica.
//!
//! A new driver can resume at any point from the observed state.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    steps::{Limits, Observed, ObservedGroup, Step},
    target::Target,
};
use crate::{
    cluster::{Assignment, ClusterMap, Loss, Node, NodeState, Rebuild},
    ids::{NodeId, ShardId},
};

/// One pass over all groups.
pub(super) struct PlanningPass<'a> {
    map: &'a ClusterMap,
    observed: &'a Observed,
    limits: &'a Limits,
    /// The number of shards with a replica move in progress.
    pub(super) moving_shards: usize,
    transfers: usize,
    urgent_transfers: usize,
    /// The number of groups that each node leads, including transfers planned in this pass.
    leader_counts: BTreeMap<NodeId, usize>,
    pub(super) steps: Vec<Step>,
}

impl<'a> PlanningPass<'a> {
    pub(super) fn new(map: &'a ClusterMap, observed: &'a Observed, limits: &'a Limits) -> Self {
        let mut pass = Self {
            map,
            observed,
            limits,
            moving_shards: 0,
            transfers: 0,
            urgent_transfers: 0,
            leader_counts: BTreeMap::new(),
            steps: Vec::new(),
        };

        let shards = map.shards.iter();
        let moving = shards.filter(|(shard, assignment)| {
            let group = observed.groups.get(*shard);
            **shard != ShardId::META && group.is_some_and(|group| pass.is_moving(assignment, group))
        });
        pass.moving_shards = moving.count();

        for group in observed.groups.values() {
            *pass.leader_counts.entry(group.leader).or_default() += 1;
        }
        pass
    }

    /// Returns whether a move is in progress and can advance. A move that waits for a down node
    /// must not block the others.
    fn is_moving(&self, assignment: &Assignment, group: &ObservedGroup) -> bool {
        let desired_voters = assignment.voters();
        let mut missing = desired_voters.difference(&group.voters);
        let is_adding = missing.any(|node| self.observed.is_up(*node));
        let is_removing =
            !group.voters.is_subset(&desired_voters) && desired_voters.is_subset(&group.voters);
        group.joint || is_removing || is_adding
    }

    pub(super) fn plan_group(
        &mut self,
        shard: ShardId,
        assignment: &Assignment,
        target: Option<&Target>,
    ) {
        let group = self.observed.groups.get(&shard);
        if let (Some(target), Some(group)) = (target, group)
            && self.assign(shard, assignment, target, group)
        {
            return;
        }

        self.create_replicas(shard, assignment, group);
        let Some(group) = group else { return };
        self.delete_stale_replicas(shard, assignment, group);

        if self.replace_unhealthy_leader(shard, assignment, group)
            || self.replace_draining_leader(shard, assignment, group)
            || self.reconcile_members(shard, assignment, group)
        {
            return;
        }
        self.restore_preferred_leader(shard, assignment, group);
    }

    /// Erases all replicas but the source, and then rebuilds the group from it. Waits for a node
    /// that does not report, because it may hold a member of the old group.
    pub(super) fn plan_rebuild(&mut self, shard: ShardId, rebuild: Rebuild) {
        let mut hosting_nodes = BTreeSet::new();
        for node in self.map.replica_holders() {
            let Some(has_replica) = self.observed.hosts(node, shard) else {
                return;
            };
            hosting_nodes.extend(has_replica.then_some(node));
        }

        if !hosting_nodes.remove(&rebuild.source) {
            if rebuild.loss == Loss::All {
                self.steps.push(Step::Host {
                    node: rebuild.source,
                    shard,
                });
            }
        } else if hosting_nodes.is_empty() {
            self.steps.push(Step::Rebuild { shard, rebuild });
        } else {
            self.steps.extend(
                hosting_nodes
                    .into_iter()
                    .map(|node| Step::Retire { node, shard }),
            );
        }
    }

    /// Updates the assignment to match the target. Returns whether it added a step.
    fn assign(
        &mut self,
        shard: ShardId,
        assignment: &Assignment,
        target: &Target,
        group: &ObservedGroup,
    ) -> bool {
        if assignment.replicas == target.replicas && assignment.learners == target.learners {
            return false;
        }

        let replicas: BTreeSet<NodeId> = target.replicas.iter().copied().collect();
        let starts_move = shard != ShardId::META
            && replicas != assignment.voters()
            && !self.is_moving(assignment, group);
        if starts_move {
            if self.moving_shards >= self.limits.moving_max {
                return false;
            }
            self.moving_shards += 1;
        }

        self.steps.push(Step::Assign {
            shard,
            replicas: target.replicas.clone(),
            learners: target.learners.clone(),
            epoch: assignment.epoch,
        });
        true
    }

    /// Creates missing replicas, except on nodes that are still group members. Such a node lost its
    /// disk, and its empty replica could vote twice, so it must leave the group first.
    fn create_replicas(
        &mut self,
        shard: ShardId,
        assignment: &Assignment,
        group: Option<&ObservedGroup>,
    ) {
        let Some(group) = group else { return };
        for node in assignment.replicas.iter().chain(&assignment.learners) {
            if self.observed.hosts(*node, shard) == Some(false) && !group.includes(*node) {
                self.steps.push(Step::Host { node: *node, shard });
            }
        }
    }

    /// Deletes replicas that are neither assigned nor group members.
    fn delete_stale_replicas(
        &mut self,
        shard: ShardId,
        assignment: &Assignment,
        group: &ObservedGroup,
    ) {
        if group.joint {
            return;
        }
        for node in self.observed.nodes.keys() {
            let has_left = !assignment.includes(*node) && !group.includes(*node);
            if has_left && self.observed.hosts(*node, shard) == Some(true) {
                self.steps.push(Step::Retire { node: *node, shard });
            }
        }
    }

    /// Moves leadership from an unhealthy node to a healthy one, or to a node with fewer cut links.
    /// Returns whether that takes precedence.
    fn replace_unhealthy_leader(
        &mut self,
        shard: ShardId,
        assignment: &Assignment,
        group: &ObservedGroup,
    ) -> bool {
        let is_unhealthy = self.observed.is_unhealthy(group.leader);
        let leader_cut_links = self.observed.cut_link_count(group.leader);
        if !is_unhealthy && leader_cut_links == 0
            || group.joint
            || !self.observed.has_healthy_quorum(group)
        {
            return false;
        }

        let leader_count =
            |node: &NodeId| self.leader_counts.get(node).copied().unwrap_or_default();
        let candidates = self
            .leader_candidates(shard, assignment, group)
            .filter(|node| !self.observed.is_unhealthy(*node))
            .filter(|node| is_unhealthy || self.observed.cut_link_count(*node) < leader_cut_links);
        let Some(to) = candidates.min_by_key(|node| {
            (
                self.observed.cut_link_count(*node),
                self.is_drained(*node),
                leader_count(node),
            )
        }) else {
            return false;
        };

        if self.urgent_transfers < self.limits.urgent_transfers_max {
            self.urgent_transfers += 1;
            *self.leader_counts.entry(to).or_default() += 1;
            self.steps.push(Step::Transfer {
                leader: group.leader,
                shard,
                to,
            });
        }
        true
    }

    /// Moves leadership off a draining node, unless that adds cut links. Returns whether
    /// that takes precedence.
    fn replace_draining_leader(
        &mut self,
        shard: ShardId,
        assignment: &Assignment,
        group: &ObservedGroup,
    ) -> bool {
        let leader = self.map.nodes.get(&group.leader);
        if leader.is_none_or(|leader| leader.state == NodeState::Active) || group.joint {
            return false;
        }

        let Some(to) = self.successor(shard, assignment, group) else {
            return false;
        };
        if self.is_drained(group.leader)
            && self.observed.cut_link_count(to) > self.observed.cut_link_count(group.leader)
        {
            return false;
        }
        self.transfer(shard, group, to);
        true
    }

    /// Picks the next leader: healthy and well-connected nodes first, then the preferred owner, then
    /// the node that leads the fewest groups.
    fn successor(
        &self,
        shard: ShardId,
        assignment: &Assignment,
        group: &ObservedGroup,
    ) -> Option<NodeId> {
        let leader_count =
            |node: &NodeId| self.leader_counts.get(node).copied().unwrap_or_default();
        self.leader_candidates(shard, assignment, group)
            .min_by_key(|node| {
                let is_not_preferred = assignment.preferred() != Some(*node);
                (
                    self.observed.is_unhealthy(*node),
                    self.observed.cut_link_count(*node),
                    self.is_drained(*node),
                    is_not_preferred,
                    leader_count(node),
                )
            })
    }

    fn is_drained(&self, node: NodeId) -> bool {
        self.map.nodes.get(&node).is_some_and(Node::is_drained)
    }

    /// Returns the eligible new leaders, in assignment order. A drained node is eligible if it has fewer
    /// cut links than the leader. That includes the meta group, whose leader must reach both ends of a
    /// cut to move their shards.
    fn leader_candidates<'s>(
        &'s self,
        shard: ShardId,
        assignment: &'s Assignment,
        group: &'s ObservedGroup,
    ) -> impl Iterator<Item = NodeId> + use<'s, 'a> {
        let candidates = assignment.replicas.iter().chain(&group.voters).copied();
        candidates.filter(move |node| {
            let is_active = self.map.nodes.get(node).is_some_and(Node::is_active);
            let is_better_connected = self.is_drained(*node)
                && assignment.replicas.contains(node)
                && !self.observed.is_unhealthy(*node)
                && self.observed.cut_link_count(*node) < self.observed.cut_link_count(group.leader);
            *node != group.leader
                && (is_active || is_better_connected)
                && group.voters.contains(node)
                && group.caught_up.contains(node)
                && self.observed.is_up(*node)
                // A voter that has lost its replica can still appear to be caught up.
                && self.observed.hosts(*node, shard) != Some(false)
        })
    }

    fn transfer(&mut self, shard: ShardId, group: &ObservedGroup, to: NodeId) {
        if self.transfers < self.limits.transfers_max {
            self.transfers += 1;
            *self.leader_counts.entry(to).or_default() += 1;
            self.steps.push(Step::Transfer {
                leader: group.leader,
                shard,
                to,
            });
        }
    }

    /// Moves the membership toward the assignment. Returns `true` until they match.
    fn reconcile_members(
        &mut self,
        shard: ShardId,
        assignment: &Assignment,
        group: &ObservedGroup,
    ) -> bool {
        let hosts_replica = |node: &NodeId| self.observed.hosts(*node, shard);
        // Drop a member that has lost its replica. A down node has not reported, so it stays.
        let keeps_replica = |node: &NodeId| hosts_replica(node) != Some(false);

        let desired_voters = assignment.voters();
        let ready = |node: &NodeId| {
            let is_voter = !group.joint && group.voters.contains(node) && keeps_replica(node);
            let has_replica = group.includes(*node) && hosts_replica(node) == Some(true);
            is_voter || (has_replica && group.caught_up.contains(node))
        };
        let ready: BTreeSet<NodeId> = desired_voters.iter().copied().filter(ready).collect();
        let current_voters: BTreeSet<NodeId> =
            group.voters.iter().copied().filter(keeps_replica).collect();

        // Add before removing: no voter leaves while a desired one is missing.
        let is_complete = ready == desired_voters;
        let voters: BTreeSet<NodeId> = if is_complete {
            desired_voters
        } else {
            ready.union(&current_voters).copied().collect()
        };
        let learners = self.learners(shard, assignment, group, &voters);

        if voters == group.voters && learners == group.learners && !group.joint {
            return !is_complete;
        }
        if !self.has_quorum(&voters) {
            return true;
        }
        self.change_membership(shard, assignment, group, voters, learners);
        true
    }

    /// Returns the desired learners: those assigned, and future voters that are catching up.
    fn learners(
        &self,
        shard: ShardId,
        assignment: &Assignment,
        group: &ObservedGroup,
        voters: &BTreeSet<NodeId>,
    ) -> BTreeSet<NodeId> {
        let assigned = assignment
            .learners
            .iter()
            .chain(&assignment.replicas)
            .copied();
        let has_replica = |node: &NodeId| match self.observed.hosts(*node, shard) {
            Some(is_hosted) => is_hosted,
            None => group.includes(*node),
        };
        assigned
            .filter(|node| !voters.contains(node) && has_replica(node))
            .collect()
    }

    fn has_quorum(&self, voters: &BTreeSet<NodeId>) -> bool {
        let live_voters = voters.iter().filter(|node| self.observed.is_up(**node));
        live_voters.count() * 2 > voters.len()
    }

    /// Plans a membership change that keeps the leader. A leaving leader transfers leadership
    /// first.
    fn change_membership(
        &mut self,
        shard: ShardId,
        assignment: &Assignment,
        group: &ObservedGroup,
        mut voters: BTreeSet<NodeId>,
        learners: BTreeSet<NodeId>,
    ) {
        let leader = group.leader;
        if !voters.contains(&leader) {
            let is_voter = |node: &NodeId| voters.contains(node);
            let to = self.successor(shard, assignment, group).filter(is_voter);
            if let (Some(to), false) = (to, group.joint) {
                return self.transfer(shard, group, to);
            }
            voters.insert(leader);
            if voters == group.voters && learners == group.learners && !group.joint {
                return;
            }
        }

        // New nodes join as learners first.
        let are_members = voters.iter().all(|node| group.includes(*node));
        debug_assert!(are_members, "a node must be a learner before it votes");
        self.steps.push(Step::Change {
            leader,
            shard,
            voters,
            learners,
        });
    }

    /// Returns leadership to the preferred owner once the group is stable.
    fn restore_preferred_leader(
        &mut self,
        shard: ShardId,
        assignment: &Assignment,
        observed: &ObservedGroup,
    ) {
        let Some(to) = assignment.preferred().filter(|to| *to != observed.leader) else {
            return;
        };

        let is_stable = |node: NodeId| {
            let observed = self.observed.nodes.get(&node);
            observed.is_some_and(|observed| {
                observed.is_up && observed.unchanged_for >= self.limits.stable_for
            })
        };
        let is_active = self.map.nodes.get(&to).is_some_and(Node::is_active);
        let is_caught_up = observed.voters.contains(&to) && observed.caught_up.contains(&to);
        let is_eligible = is_caught_up
            && !self.observed.is_unhealthy(to)
            && self.observed.has_healthy_quorum(observed);
        let is_well_connected =
            self.observed.cut_link_count(to) <= self.observed.cut_link_count(observed.leader);

        if is_active
            && is_eligible
            && is_well_connected
            && is_stable(to)
            && observed.stable_for >= self.limits.stable_for
        {
            self.transfer(shard, observed, to);
        }
    }
}
