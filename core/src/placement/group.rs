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
    pub(super) moving: usize,
    transfers: usize,
    rescues: usize,
    /// The number of groups that each node leads, including transfers planned in this pass.
    leads: BTreeMap<NodeId, usize>,
    pub(super) steps: Vec<Step>,
}

impl<'a> PlanningPass<'a> {
    pub(super) fn new(map: &'a ClusterMap, observed: &'a Observed, limits: &'a Limits) -> Self {
        let mut round = Self {
            map,
            observed,
            limits,
            moving: 0,
            transfers: 0,
            rescues: 0,
            leads: BTreeMap::new(),
            steps: Vec::new(),
        };
        let shards = map.shards.iter();
        let moving = shards.filter(|(shard, row)| {
            let seen = observed.groups.get(*shard);
            **shard != ShardId::META && seen.is_some_and(|seen| round.is_moving(row, seen))
        });
        round.moving = moving.count();
        for seen in observed.groups.values() {
            *round.leads.entry(seen.leader).or_default() += 1;
        }
        round
    }

    /// Returns whether a move is in progress and can advance. A move that waits for a down node
    /// must not block the others.
    fn is_moving(&self, row: &Assignment, seen: &ObservedGroup) -> bool {
        let wanted = row.voters();
        let mut missing = wanted.difference(&seen.voters);
        let comes = missing.any(|node| self.observed.is_up(*node));
        let goes = !seen.voters.is_subset(&wanted) && wanted.is_subset(&seen.voters);
        seen.joint || goes || comes
    }

    pub(super) fn plan_group(&mut self, shard: ShardId, row: &Assignment, target: Option<&Target>) {
        let seen = self.observed.groups.get(&shard);
        if let (Some(target), Some(seen)) = (target, seen)
            && self.assign(shard, row, target, seen)
        {
            return;
        }
        self.create_replicas(shard, row, seen);
        let Some(seen) = seen else { return };
        self.delete_stale_replicas(shard, row, seen);
        if self.replace_unhealthy_leader(shard, row, seen)
            || self.replace_draining_leader(shard, row, seen)
            || self.reconcile_members(shard, row, seen)
        {
            return;
        }
        self.restore_preferred_leader(shard, row, seen);
    }

    /// Erases all replicas but the source, and then rebuilds the group from it. Waits for a node
    /// that does not report, because it may hold a member of the old group.
    pub(super) fn plan_rebuild(&mut self, shard: ShardId, rebuild: Rebuild) {
        let mut holders = BTreeSet::new();
        for node in self.map.replica_holders() {
            let Some(is_holder) = self.observed.hosts(node, shard) else {
                return;
            };
            holders.extend(is_holder.then_some(node));
        }

        if !holders.remove(&rebuild.source) {
            if rebuild.loss == Loss::All {
                self.steps.push(Step::Host {
                    node: rebuild.source,
                    shard,
                });
            }
        } else if holders.is_empty() {
            self.steps.push(Step::Rebuild { shard, rebuild });
        } else {
            self.steps
                .extend(holders.into_iter().map(|node| Step::Retire { node, shard }));
        }
    }

    /// Updates the assignment to match the target. Returns whether it added a step.
    fn assign(
        &mut self,
        shard: ShardId,
        row: &Assignment,
        target: &Target,
        seen: &ObservedGroup,
    ) -> bool {
        if row.replicas == target.replicas && row.learners == target.learners {
            return false;
        }
        let replicas: BTreeSet<NodeId> = target.replicas.iter().copied().collect();
        let starts =
            shard != ShardId::META && replicas != row.voters() && !self.is_moving(row, seen);
        if starts {
            if self.moving >= self.limits.moving_max {
                return false;
            }
            self.moving += 1;
        }
        self.steps.push(Step::Assign {
            shard,
            replicas: target.replicas.clone(),
            learners: target.learners.clone(),
            epoch: row.epoch,
        });
        true
    }

    /// Creates missing replicas, except on nodes that are still group members. Such a node lost its
    /// disk, and its empty replica could vote twice, so it must leave the group first.
    fn create_replicas(&mut self, shard: ShardId, row: &Assignment, seen: Option<&ObservedGroup>) {
        let Some(seen) = seen else { return };
        for node in row.replicas.iter().chain(&row.learners) {
            if self.observed.hosts(*node, shard) == Some(false) && !seen.includes(*node) {
                self.steps.push(Step::Host { node: *node, shard });
            }
        }
    }

    /// Deletes replicas that are neither assigned nor group members.
    fn delete_stale_replicas(&mut self, shard: ShardId, row: &Assignment, seen: &ObservedGroup) {
        if seen.joint {
            return;
        }
        for node in self.observed.nodes.keys() {
            let left = !row.includes(*node) && !seen.includes(*node);
            if left && self.observed.hosts(*node, shard) == Some(true) {
                self.steps.push(Step::Retire { node: *node, shard });
            }
        }
    }

    /// Moves leadership from an unhealthy node to a healthy one, or to a node with fewer cut links.
    /// Returns whether that takes precedence.
    fn replace_unhealthy_leader(
        &mut self,
        shard: ShardId,
        row: &Assignment,
        seen: &ObservedGroup,
    ) -> bool {
        let is_unhealthy = self.observed.is_unhealthy(seen.leader);
        let cuts = self.observed.cuts(seen.leader);
        if !is_unhealthy && cuts == 0 || seen.joint || !self.observed.has_healthy_quorum(seen) {
            return false;
        }
        let load = |node: &NodeId| self.leads.get(node).copied().unwrap_or_default();
        let fit = self
            .leader_candidates(row, seen)
            .filter(|node| !self.observed.is_unhealthy(*node))
            .filter(|node| is_unhealthy || self.observed.cuts(*node) < cuts);
        let Some(to) = fit.min_by_key(|node| {
            (
                self.observed.cuts(*node),
                self.is_drained(*node),
                load(node),
            )
        }) else {
            return false;
        };
        if self.rescues < self.limits.rescues_max {
            self.rescues += 1;
            *self.leads.entry(to).or_default() += 1;
            self.steps.push(Step::Transfer {
                leader: seen.leader,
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
        row: &Assignment,
        seen: &ObservedGroup,
    ) -> bool {
        let leader = self.map.nodes.get(&seen.leader);
        if leader.is_none_or(|leader| leader.state == NodeState::Active) || seen.joint {
            return false;
        }
        let Some(to) = self.successor(row, seen) else {
            return false;
        };
        if self.is_drained(seen.leader) && self.observed.cuts(to) > self.observed.cuts(seen.leader)
        {
            return false;
        }
        self.transfer(shard, seen, to);
        true
    }

    /// Picks the next leader: healthy and well-connected nodes first, then the preferred owner, then
    /// the node that leads the fewest groups.
    fn successor(&self, row: &Assignment, seen: &ObservedGroup) -> Option<NodeId> {
        let leads = |node: &NodeId| self.leads.get(node).copied().unwrap_or_default();
        self.leader_candidates(row, seen).min_by_key(|node| {
            let is_other = row.preferred() != Some(*node);
            (
                self.observed.is_unhealthy(*node),
                self.observed.cuts(*node),
                self.is_drained(*node),
                is_other,
                leads(node),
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
        row: &'s Assignment,
        seen: &'s ObservedGroup,
    ) -> impl Iterator<Item = NodeId> + use<'s, 'a> {
        let others = row.replicas.iter().chain(&seen.voters).copied();
        others.filter(move |node| {
            let is_active = self.map.nodes.get(node).is_some_and(Node::is_active);
            let bridges_cut = self.is_drained(*node)
                && row.replicas.contains(node)
                && !self.observed.is_unhealthy(*node)
                && self.observed.cuts(*node) < self.observed.cuts(seen.leader);
            *node != seen.leader
                && (is_active || bridges_cut)
                && seen.voters.contains(node)
                && seen.caught_up.contains(node)
                && self.observed.is_up(*node)
        })
    }

    fn transfer(&mut self, shard: ShardId, seen: &ObservedGroup, to: NodeId) {
        if self.transfers < self.limits.transfers_max {
            self.transfers += 1;
            *self.leads.entry(to).or_default() += 1;
            self.steps.push(Step::Transfer {
                leader: seen.leader,
                shard,
                to,
            });
        }
    }

    /// Moves the membership toward the assignment. Returns `true` until they match.
    fn reconcile_members(
        &mut self,
        shard: ShardId,
        row: &Assignment,
        seen: &ObservedGroup,
    ) -> bool {
        let hosts = |node: &NodeId| self.observed.hosts(*node, shard);
        // Drop a member that has lost its replica. A down node has not reported, so it stays.
        let keeps = |node: &NodeId| hosts(node) != Some(false);
        let wanted = row.voters();
        let ready = |node: &NodeId| {
            let votes = !seen.joint && seen.voters.contains(node) && keeps(node);
            let may = seen.includes(*node) && hosts(node) == Some(true);
            votes || (may && seen.caught_up.contains(node))
        };
        let ready: BTreeSet<NodeId> = wanted.iter().copied().filter(ready).collect();
        let present: BTreeSet<NodeId> = seen.voters.iter().copied().filter(keeps).collect();
        // Add before removing: no voter leaves while a desired one is missing.
        let complete = ready == wanted;
        let voters: BTreeSet<NodeId> = if complete {
            wanted
        } else {
            ready.union(&present).copied().collect()
        };
        let learners = self.learners(shard, row, seen, &voters);
        if voters == seen.voters && learners == seen.learners && !seen.joint {
            return !complete;
        }
        if !self.has_quorum(&voters) {
            return true;
        }
        self.change_membership(shard, row, seen, (voters, learners));
        true
    }

    /// Returns the desired learners: those assigned, and future voters that are catching up.
    fn learners(
        &self,
        shard: ShardId,
        row: &Assignment,
        seen: &ObservedGroup,
        voters: &BTreeSet<NodeId>,
    ) -> BTreeSet<NodeId> {
        let named = row.learners.iter().chain(&row.replicas).copied();
        let may = |node: &NodeId| match self.observed.hosts(*node, shard) {
            Some(hosts) => hosts,
            None => seen.includes(*node),
        };
        named
            .filter(|node| !voters.contains(node) && may(node))
            .collect()
    }

    fn has_quorum(&self, voters: &BTreeSet<NodeId>) -> bool {
        let up = voters.iter().filter(|node| self.observed.is_up(**node));
        up.count() * 2 > voters.len()
    }

    /// Plans a membership change that keeps the leader. A leaving leader transfers leadership
    /// first.
    fn change_membership(
        &mut self,
        shard: ShardId,
        row: &Assignment,
        seen: &ObservedGroup,
        (mut voters, learners): (BTreeSet<NodeId>, BTreeSet<NodeId>),
    ) {
        let leader = seen.leader;
        if !voters.contains(&leader) {
            let stays = |node: &NodeId| voters.contains(node);
            let to = self.successor(row, seen).filter(stays);
            if let (Some(to), false) = (to, seen.joint) {
                return self.transfer(shard, seen, to);
            }
            voters.insert(leader);
            if voters == seen.voters && learners == seen.learners && !seen.joint {
                return;
            }
        }
        // New nodes join as learners first.
        let known = voters.iter().all(|node| seen.includes(*node));
        debug_assert!(known, "a node must be a learner before it votes");
        self.steps.push(Step::Change {
            leader,
            shard,
            voters,
            learners,
        });
    }

    /// Returns leadership to the preferred owner once the group is stable.
    fn restore_preferred_leader(&mut self, shard: ShardId, row: &Assignment, seen: &ObservedGroup) {
        let Some(to) = row.preferred().filter(|to| *to != seen.leader) else {
            return;
        };
        let quiet = |node: NodeId| {
            let seen = self.observed.nodes.get(&node);
            seen.is_some_and(|seen| seen.up && seen.since >= self.limits.stable_for)
        };
        let active = self.map.nodes.get(&to).is_some_and(Node::is_active);
        let knows = seen.voters.contains(&to) && seen.caught_up.contains(&to);
        let fit =
            knows && !self.observed.is_unhealthy(to) && self.observed.has_healthy_quorum(seen);
        let is_linked = self.observed.cuts(to) <= self.observed.cuts(seen.leader);
        if active && fit && is_linked && quiet(to) && seen.stable >= self.limits.stable_for {
            self.transfer(shard, seen, to);
        }
    }
}
