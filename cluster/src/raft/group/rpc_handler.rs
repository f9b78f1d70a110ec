//! Handlers for incoming Raft RPCs.

use std::sync::Arc;

use openraft::{EntryPayload, LeaderId, ServerState, Vote, raft::AppendEntriesRequest};
use tokio::{sync::Semaphore, time::sleep};
use umbel_core::ids::NodeId;
use umbel_storage::{crash, log::LogError, simulation::Bug, space::WritePurpose};

use super::{Group, timers::AppendTicket};
use crate::raft::{
    recent::payload_bytes,
    rpc::{self, Append, AppendResult, RaftRequest, RaftResponse, WireLogId, WireVote},
    types::{Entry, EntryId, NODE_MAX, Types},
};

/// Maximum concurrent appends inside openraft: entries, their retry and a heartbeat. Its queue is
/// unbounded, its core blocks on a full or hung disk, and a leader resends megabytes at a time.
/// Excess appends get `NoGroup`, which makes the leader back off.
pub(super) const APPENDS_MAX: usize = 3;
/// Maximum concurrent vote and release requests.
pub(super) const VOTES_MAX: usize = 8;
/// Allowance for commands that were in flight when the disk filled and that precede a new leader's
/// first entry.
const IN_FLIGHT_BYTES_MAX: usize = 1 << 20;

impl Group {
    /// Handles an RPC from another replica.
    pub(crate) async fn handle_rpc(
        self: Arc<Self>,
        from: NodeId,
        request: RaftRequest,
        is_verified: bool,
    ) -> RaftResponse {
        // Do not vote for a peer that has not passed the rollback check, nor while on probation.
        let may_vote = is_verified && !self.is_on_probation();

        let semaphore = match &request {
            RaftRequest::Append(_) => Some(&self.append_permits),
            RaftRequest::Vote { .. } | RaftRequest::Release { .. } => Some(&self.vote_permits),
            RaftRequest::WouldVote { .. }
            | RaftRequest::TakeOver { .. }
            | RaftRequest::CheckLease
            | RaftRequest::Ready
            | RaftRequest::HasDiskSpace
            | RaftRequest::HeartbeatRound(_)
            | RaftRequest::Met { .. } => None,
        };
        let permit = semaphore.map(Semaphore::try_acquire).transpose();
        let Ok(_permit) = permit else {
            return RaftResponse::NoGroup;
        };

        match request {
            RaftRequest::Append(append) => self.append(append).await,
            RaftRequest::Vote { vote, last } => self.vote(vote, last, may_vote).await,
            RaftRequest::WouldVote { last } => self.handle_pre_vote(last, may_vote),
            RaftRequest::Release { vote } => {
                RaftResponse::Done(self.release(from, vote.into()).await)
            },
            RaftRequest::TakeOver { vote } => {
                RaftResponse::Done(self.take_over(from, vote.into()).await)
            },
            RaftRequest::CheckLease => RaftResponse::Done(self.leased_leader().is_some()),
            RaftRequest::Ready => RaftResponse::Done(!self.is_on_probation()),
            RaftRequest::HasDiskSpace => RaftResponse::Done(self.log.admit().is_ok()),
            RaftRequest::Met { .. } | RaftRequest::HeartbeatRound(_) => RaftResponse::NotUnderstood,
        }
    }

    async fn append(self: &Arc<Self>, append: Append) -> RaftResponse {
        let vote = Vote::from(append.vote);
        let mut request = match append.into_request() {
            Ok(request) => request,
            Err(error) => {
                // Skipping the entry would make the replicas diverge.
                self.machine.quarantine(format!(
                    "cannot decode a log entry from the leader: {error}"
                ));
                return RaftResponse::NotUnderstood;
            },
        };

        let ticket = self.begin_append(vote.leader_id);
        let committed = request.leader_commit;
        let truncated_at = self.strip_entries_if_full(&mut request);
        let Ok(response) = self.raft.append_entries(request).await else {
            self.quarantine_if_stopped();
            return RaftResponse::NoGroup;
        };

        let mut result = AppendResult::from(response);
        if let (Some(last_accepted), AppendResult::All) = (truncated_at, &result) {
            // Throttle the leader, which resends the rest immediately.
            sleep(self.config.heartbeat).await;
            result = AppendResult::UpTo(Some(last_accepted.into()));
        }

        let outvoted = matches!(result, AppendResult::HigherVote(_));
        if outvoted && Bug::NoTermFence.is_planted() {
            return RaftResponse::Append(AppendResult::All);
        }
        if outvoted || self.finish_append(vote.leader_id, ticket) {
            if !outvoted {
                self.maybe_end_probation(vote.leader_id, committed);
            }
            RaftResponse::Append(result)
        } else {
            RaftResponse::NotUnderstood
        }
    }

    /// Backpressure on a full disk: strips entries from an append, because they would block
    /// openraft's core and with it all votes. Returns the ID before the first stripped entry, if
    /// any.
    fn strip_entries_if_full(&self, request: &mut AppendEntriesRequest<Types>) -> Option<EntryId> {
        // An empty log has no ID to report. Its first few entries will fit.
        let prev_log_id = request.prev_log_id?;
        if !matches!(
            self.log.admits(WritePurpose::Replication),
            Err(LogError::Full)
        ) {
            return None;
        }

        let accepted_count = if self.log.admits(WritePurpose::Maintenance).is_ok() {
            essential_entry_count(&request.entries)
        } else {
            0
        };
        if accepted_count == request.entries.len() {
            return None;
        }
        request.entries.truncate(accepted_count);
        Some(
            request
                .entries
                .last()
                .map_or(prev_log_id, |entry| entry.log_id),
        )
    }

    /// See [`super::timers::Timers::begin_append`].
    pub(in crate::raft) fn begin_append(&self, leader: LeaderId<u64>) -> AppendTicket {
        self.timers.lock().begin_append(leader)
    }

    /// Records an accepted append. Returns `false` if it must not be acknowledged.
    pub(in crate::raft) fn finish_append(
        &self,
        leader: LeaderId<u64>,
        ticket: AppendTicket,
    ) -> bool {
        let lease_duration = self.config.election_max;
        self.timers
            .lock()
            .finish_append(leader, lease_duration, ticket)
    }

    /// Rejects the vote while this node holds the lease, whose quorum includes this node. Otherwise
    /// openraft decides, and rejects while a granted lease is running.
    async fn vote(
        &self,
        vote: WireVote,
        last_log_id: Option<WireLogId>,
        may_vote: bool,
    ) -> RaftResponse {
        let own_vote = self.server_metrics.borrow().vote;
        let rejection = || RaftResponse::Vote {
            vote: own_vote.into(),
            granted: false,
            last: self.last_wire_log_id(),
        };
        if !may_vote || self.leased_leader().is_some() || !self.timers.lock().try_begin_vote() {
            return rejection();
        }

        let suspension = self.lease.suspend();
        let request = rpc::vote_request(vote, last_log_id);
        let candidate = request.vote.leader_id;
        let outcome = self.raft.vote(request).await;
        self.timers.lock().finish_vote();

        let Ok(response) = outcome else {
            self.quarantine_if_stopped();
            return RaftResponse::NoGroup;
        };
        if response.vote_granted {
            // End all earlier leaderships, even if openraft has not reported that yet.
            self.lease.relinquish(preceding_leader(candidate));
            self.timers
                .lock()
                .on_leader_released(preceding_leader(candidate));
        }
        drop(suspension);
        rpc::to_vote_response(&response)
    }

    fn handle_pre_vote(&self, last_log_id: Option<WireLogId>, may_vote: bool) -> RaftResponse {
        let deny = |after_millis| RaftResponse::WouldVote {
            is_granted: false,
            after_millis,
        };

        if self.server_metrics.borrow().state == ServerState::Leader
            && self.leased_leader().is_some()
        {
            return deny(millis(self.config.heartbeat));
        }
        if !may_vote {
            return deny(millis(self.config.election_min));
        }
        let blocked_for = self.vote_blocked_for();
        if !blocked_for.is_zero() {
            return deny(millis(blocked_for));
        }
        if last_log_id.map(EntryId::from) < self.last_id() {
            return deny(0);
        }

        RaftResponse::WouldVote {
            is_granted: true,
            after_millis: 0,
        }
    }

    /// The last log ID in openraft's metrics.
    pub(super) fn last_id(&self) -> Option<EntryId> {
        self.raft.data_metrics().borrow().last_log
    }

    pub(super) fn last_wire_log_id(&self) -> Option<WireLogId> {
        self.last_id().map(WireLogId::from)
    }

    /// The leader of `vote` gives up the lease that this node granted it.
    async fn release(&self, from: NodeId, vote: Vote<u64>) -> bool {
        let own_vote = self.server_metrics.borrow().vote;
        if !vote.committed || vote.leader_id.node_id != from.0 || own_vote != vote {
            return false;
        }
        self.clear_leader(vote.leader_id).await
    }

    /// Clears the leader and its lease by adopting the uncommitted vote {same term, no node}. That
    /// vote ranks above `leader` and below all future elections. If this node was the leader, it
    /// steps down.
    ///
    /// The vote is delivered in an append with an impossible previous log ID. openraft adopts the
    /// vote, truncates nothing and reports a conflict. This is as safe as voting for a candidate
    /// that then dies.
    pub(super) async fn clear_leader(&self, leader: LeaderId<u64>) -> bool {
        self.lease.relinquish(leader);
        self.timers.lock().invalidate_leader();

        let dummy_vote = Vote::new(leader.term, NODE_MAX + 1);
        let dummy_log_id = EntryId {
            leader_id: openraft::CommittedLeaderId::new(leader.term, NODE_MAX + 1),
            index: u64::MAX - 1,
        };
        let request = AppendEntriesRequest::<Types> {
            vote: dummy_vote,
            prev_log_id: Some(dummy_log_id),
            entries: Vec::new(),
            leader_commit: None,
        };

        let result = self.raft.append_entries(request).await;
        if result.is_err() {
            self.quarantine_if_stopped();
        }
        self.timers.lock().on_leader_released(leader);
        result.is_ok_and(|response| response.is_conflict())
    }

    /// Campaigns immediately, because the leader of `vote` transferred leadership to this node.
    async fn take_over(&self, from: NodeId, vote: Vote<u64>) -> bool {
        let own_vote = self.server_metrics.borrow().vote;
        let is_from_leader =
            own_vote.leader_id.term == vote.leader_id.term && vote.leader_id.node_id == from.0;
        if !is_from_leader || self.machine.is_quarantined() || self.is_on_probation() {
            return false;
        }
        crash::point("transfer.taken");
        self.elect(Some(vote.leader_id)).await
    }
}

/// Number of entries that a new leader needs replicated to serve reads: those up to its blank
/// entry. Without them, a shard would have no owner when all disks are full.
fn essential_entry_count(entries: &[Entry]) -> usize {
    let is_command = |entry: &Entry| matches!(entry.payload, EntryPayload::Normal(_));
    let last_essential = entries.iter().rposition(|entry| !is_command(entry));
    let required_count = last_essential.map_or(0, |last_essential| last_essential + 1);
    let bytes: usize = entries.iter().take(required_count).map(payload_bytes).sum();
    if bytes <= IN_FLIGHT_BYTES_MAX {
        required_count
    } else {
        0
    }
}

/// The highest leader ID below `leader` in openraft's (term, node) order.
fn preceding_leader(leader: LeaderId<u64>) -> LeaderId<u64> {
    match leader.node_id.checked_sub(1) {
        Some(node) => LeaderId::new(leader.term, node),
        None => LeaderId::new(leader.term.saturating_sub(1), u64::MAX),
    }
}

fn millis(duration: std::time::Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}
