//! Heartbeats that bypass openraft, on the owner and on its followers.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
};

use openraft::Vote;
use umbel_core::ids::NodeId;

use super::Group;
use crate::raft::{
    followers::{DueHeartbeat, HeartbeatCycle},
    heartbeat_rounds::Round,
    mux::LeaseCredit,
    rpc::Append,
    types::EntryId,
};

impl Group {
    /// Sends heartbeats to the followers, or adds them to `rounds`.
    pub(crate) async fn send_heartbeats(
        &self,
        cycle: HeartbeatCycle,
        rounds: &mut BTreeMap<NodeId, Round>,
    ) {
        if !self.send_direct_heartbeats(cycle, rounds) {
            // An error means that the group has ended, which others notice too.
            drop(self.raft.trigger().heartbeat().await);
        }
    }

    /// Sends heartbeats directly to caught-up followers. Returns `false` if openraft must send the
    /// rest.
    fn send_direct_heartbeats(
        &self,
        cycle: HeartbeatCycle,
        rounds: &mut BTreeMap<NodeId, Round>,
    ) -> bool {
        let Some(mux) = &self.mux else { return false };
        // openraft's core may be stuck on the disk or have stopped. Direct heartbeats would hide
        // that.
        let is_busy = self.write_lock.try_lock().is_err()
            || self.is_quarantined()
            || self.server_metrics.has_changed().is_err();
        if is_busy || cycle.uses_openraft() {
            self.followers.clear();
            return false;
        }

        let (vote, members) = {
            let server_metrics = self.server_metrics.borrow();
            (
                server_metrics.vote,
                Arc::clone(&server_metrics.membership_config),
            )
        };
        let leader = vote.leader_id;
        let mut all_sent = true;
        let members = members.membership();
        let voter_sets = members.get_joint_config();
        let uses_rounds = mux.uses_heartbeat_rounds.load(Ordering::Relaxed);

        for (node, _) in members.nodes() {
            let is_voter = voter_sets.iter().any(|voters| voters.contains(node));
            if *node == self.node || !(is_voter || cycle.includes_learners()) {
                continue;
            }
            let Some(due) = self.followers.next_heartbeat(*node, leader) else {
                all_sent = false;
                continue;
            };

            let credit = LeaseCredit {
                lease: Arc::clone(&self.lease),
                leader,
            };
            let (DueHeartbeat::Single(heartbeat) | DueHeartbeat::Repeated(heartbeat)) = due;
            let heartbeat = Append::heartbeat(vote, heartbeat.matched, heartbeat.committed);
            if uses_rounds && is_voter && matches!(due, DueHeartbeat::Repeated(_)) {
                let round = rounds.entry(NodeId(*node)).or_default();
                round.push(self.id.0, heartbeat, credit, &self.followers);
            } else {
                mux.send_heartbeat(NodeId(*node), self.id.0, heartbeat, credit, &self.followers);
            }
        }
        all_sent
    }

    /// Fast path for a heartbeat without new information. Returns `false` if only openraft can
    /// handle the request.
    pub(crate) fn accept_heartbeat(&self, append: &Append) -> bool {
        let vote = Vote::from(append.vote);
        if !append.entries.is_empty() || !vote.committed || self.is_on_probation() {
            return false;
        }

        let applied_index = self.machine.applied_index();
        let is_applied = |id: EntryId| id.index <= applied_index;
        let matched = append.prev.map(EntryId::from);
        let committed = append.commit.map(EntryId::from);
        let is_up_to_date = committed.is_none_or(is_applied)
            && matched.is_none_or(|id| is_applied(id) || self.last_id() == Some(id));

        // A stopped core must not appear healthy.
        let is_healthy = !self.is_quarantined() && self.server_metrics.has_changed().is_ok();
        let lease_duration = self.config.election_max;
        is_up_to_date
            && is_healthy
            && self
                .timers
                .lock()
                .accept_heartbeat(vote.leader_id, lease_duration)
    }
}
