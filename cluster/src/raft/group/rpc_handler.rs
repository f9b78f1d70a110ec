//! What a member answers to other members.

use std::sync::Arc;

use openraft::{EntryPayload, LeaderId, ServerState, Vote, raft::AppendEntriesRequest};
use tokio::{sync::Semaphore, time::sleep};
use umbel_core::ids::NodeId;
use umbel_storage::{crash, log::LogError, space::Purpose};

use super::{Group, timers::Taken};
use crate::raft::{
    recent::payload_bytes,
    rpc::{self, Answer, Append, Appended, Ask, Place, VoteSeen},
    types::{Entry, Id, NODE_MAX, Types},
};

/// Appends in openraft's hands at a time: entries, the same again, and a heartbeat. Its queue has no end, and its core takes nothing while a disk is full or does
/// not answer; a leader sends what was not answered again, megabytes at a time. Who is refused hears that the group does
/// not run just now, and waits a little longer.
pub(super) const APPENDS_MAX: usize = 3;
/// The same for what candidates and departing leaders ask.
pub(super) const VOTES_MAX: usize = 8;
/// Commands that may have been under way when a disk became full, in front of the first entry of a new leader.
const UNDER_WAY_BYTES_MAX: usize = 1 << 20;

impl Group {
    /// Answers another member.
    pub(crate) async fn answer(self: Arc<Self>, from: NodeId, ask: Ask, vouched: bool) -> Answer {
        // Who may have forgotten what it promised gets no vote, and who may have forgotten itself gives none.
        let may_vote = vouched && !self.is_on_probation();
        let hands = match &ask {
            Ask::Append(_) => Some(&self.appending),
            Ask::Vote { .. } | Ask::Release { .. } => Some(&self.voting),
            Ask::WouldVote { .. }
            | Ask::TakeOver { .. }
            | Ask::Speaks
            | Ask::Ready
            | Ask::HasRoom
            | Ask::Met { .. } => None,
        };
        let held = hands.map(Semaphore::try_acquire).transpose();
        let Ok(_held) = held else {
            return Answer::NoGroup;
        };
        match ask {
            Ask::Append(append) => self.append(append).await,
            Ask::Vote { vote, last } => self.vote(vote, last, may_vote).await,
            Ask::WouldVote { last } => self.would_vote(last, may_vote),
            Ask::Release { vote } => Answer::Done(self.release(from, vote.into()).await),
            Ask::TakeOver { vote } => Answer::Done(self.take_over(from, vote.into()).await),
            Ask::Speaks => Answer::Done(self.speaks_as().is_some()),
            Ask::Ready => Answer::Done(!self.is_on_probation()),
            Ask::HasRoom => Answer::Done(self.log.admit().is_ok()),
            Ask::Met { .. } => Answer::NotUnderstood,
        }
    }

    /// Answers a heartbeat that says nothing new. Everything else is for openraft, and takes longer.
    pub(crate) fn answer_beat(&self, ask: &Ask) -> Option<Answer> {
        let Ask::Append(append) = ask else {
            return None;
        };
        let vote = Vote::from(append.vote);
        if !append.entries.is_empty() || !vote.committed || self.is_on_probation() {
            return None;
        }
        let applied = self.machine.applied_index();
        let is_applied = |id: Id| id.index <= applied;
        let (matched, committed) = (append.prev.map(Id::from), append.commit.map(Id::from));
        let is_known = committed.is_none_or(is_applied)
            && matched.is_none_or(|id| is_applied(id) || self.last_id() == Some(id));
        // One that has ended has to be noticed.
        let is_well = !self.is_quarantined() && self.server.has_changed().is_ok();
        let lease = self.config.election_max;
        (is_known && is_well && self.timers.lock().felt(vote.leader_id, lease))
            .then_some(Answer::Append(Appended::All))
    }

    async fn append(self: &Arc<Self>, append: Append) -> Answer {
        let leader = Vote::from(append.vote);
        let mut request = match append.request() {
            Ok(request) => request,
            Err(error) => {
                // Never skipped: those who understand it would go on with other rows.
                self.machine.quarantine(format!(
                    "cannot decode a log entry from the leader: {error}"
                ));
                return Answer::NotUnderstood;
            },
        };
        let taken = self.takes(leader.leader_id);
        let committed = request.leader_commit;
        let refused = self.refuse_for_want_of_room(&mut request);
        let Ok(response) = self.raft.append_entries(request).await else {
            self.notice_end();
            return Answer::NoGroup;
        };
        let mut answer = Appended::from(response);
        if let (Some(before), Appended::All) = (refused, &answer) {
            // The leader sends the rest at once.
            sleep(self.config.heartbeat).await;
            answer = Appended::UpTo(Some(before.into()));
        }
        let outvoted = matches!(answer, Appended::HigherVote(_));
        if outvoted || self.heard(leader.leader_id, taken) {
            if !outvoted {
                self.look_at_probation(leader.leader_id, committed);
            }
            Answer::Append(answer)
        } else {
            Answer::NotUnderstood
        }
    }

    /// Backpressure of a full disk: leaves the word of the leader in a request, and takes out entries. They would have to
    /// wait in openraft's core, which votes and answers nobody meanwhile. The place in front of them, if there were any.
    fn refuse_for_want_of_room(&self, request: &mut AppendEntriesRequest<Types>) -> Option<Id> {
        // In an empty log there is no place to name; a few entries that begin one find room.
        let before = request.prev_log_id?;
        if !matches!(self.log.admits(Purpose::Replication), Err(LogError::Full)) {
            return None;
        }
        let taken = if self.log.admits(Purpose::Upkeep).is_ok() {
            needed_to_serve(&request.entries)
        } else {
            0
        };
        if taken == request.entries.len() {
            return None;
        }
        request.entries.truncate(taken);
        Some(request.entries.last().map_or(before, |entry| entry.log_id))
    }

    /// See [`super::timers::Timers::takes`].
    pub(in crate::raft) fn takes(&self, leader: LeaderId<u64>) -> Taken {
        self.timers.lock().takes(leader)
    }

    /// A leader's word was taken. False if it must not be answered.
    pub(in crate::raft) fn heard(&self, leader: LeaderId<u64>, taken: Taken) -> bool {
        let lease = self.config.election_max;
        self.timers.lock().heard(leader, lease, taken)
    }

    /// A vote is refused while this node may speak as owner: its own word is part of its lease. Otherwise openraft
    /// decides, and refuses while a lease that this node granted is not over.
    async fn vote(&self, vote: VoteSeen, last: Option<Place>, may: bool) -> Answer {
        let mine = self.server.borrow().vote;
        let refused = || Answer::Vote {
            vote: mine.into(),
            granted: false,
            last: self.last_place(),
        };
        if !may || self.speaks_as().is_some() || !self.timers.lock().may_vote() {
            return refused();
        }
        let deciding = self.lease.deciding();
        let request = rpc::vote_request(vote, last);
        let candidate = request.vote.leader_id;
        let outcome = self.raft.vote(request).await;
        self.timers.lock().decided();
        let Ok(response) = outcome else {
            self.notice_end();
            return Answer::NoGroup;
        };
        if response.vote_granted {
            // Every leadership before that one is over here, also where openraft has not said so yet.
            self.lease.yielded(before(candidate));
            self.timers.lock().released(before(candidate));
        }
        drop(deciding);
        rpc::vote_answer(&response)
    }

    fn would_vote(&self, last: Option<Place>, may: bool) -> Answer {
        let no = |after_millis| Answer::WouldVote {
            yes: false,
            after_millis,
        };
        if self.server.borrow().state == ServerState::Leader && self.speaks_as().is_some() {
            return no(millis(self.config.heartbeat));
        }
        if !may {
            return no(millis(self.config.election_min));
        }
        let promised = self.promised();
        if !promised.is_zero() {
            return no(millis(promised));
        }
        if last.map(Id::from) < self.last_id() {
            return no(0);
        }
        Answer::WouldVote {
            yes: true,
            after_millis: 0,
        }
    }

    /// The last entry of the log, as openraft last said.
    pub(super) fn last_id(&self) -> Option<Id> {
        self.raft.data_metrics().borrow().last_log
    }

    pub(super) fn last_place(&self) -> Option<Place> {
        self.last_id().map(Place::from)
    }

    /// The leader of `vote` gives up the lease that this node granted it.
    async fn release(&self, from: NodeId, vote: Vote<u64>) -> bool {
        let mine = self.server.borrow().vote;
        if !vote.committed || vote.leader_id.node_id != from.0 || mine != vote {
            return false;
        }
        self.forget(vote.leader_id).await
    }

    /// Adopts an uncommitted vote above that leadership and below every election to come: {same term, no node}. openraft
    /// then knows no leader and no lease, and if this node was that leader, it is not any more.
    ///
    /// The way there is an append with that vote, behind a place in the log that cannot exist: openraft takes the vote,
    /// finds that the entries do not follow, has nothing to cut off, and says so. It is what a member does that gives
    /// its vote to a candidate which then dies, so it is as safe as that.
    pub(super) async fn forget(&self, leader: LeaderId<u64>) -> bool {
        self.lease.yielded(leader);
        self.timers.lock().turn();
        let nobody = Vote::new(leader.term, NODE_MAX + 1);
        let nowhere = Id {
            leader_id: openraft::CommittedLeaderId::new(leader.term, NODE_MAX + 1),
            index: u64::MAX - 1,
        };
        let request = AppendEntriesRequest::<Types> {
            vote: nobody,
            prev_log_id: Some(nowhere),
            entries: Vec::new(),
            leader_commit: None,
        };
        let taken = self.raft.append_entries(request).await;
        if taken.is_err() {
            self.notice_end();
        }
        self.timers.lock().released(leader);
        taken.is_ok_and(|response| response.is_conflict())
    }

    /// The leader of `vote` gave up in favour of this node: it campaigns at once.
    async fn take_over(&self, from: NodeId, vote: Vote<u64>) -> bool {
        let mine = self.server.borrow().vote;
        let known = mine.leader_id.term == vote.leader_id.term && vote.leader_id.node_id == from.0;
        if !known || self.machine.is_quarantined() || self.is_on_probation() {
            return false;
        }
        crash::point("transfer.taken");
        self.elect(Some(vote.leader_id)).await
    }
}

/// How many of a leader's entries it needs before it may serve reads: up to its own first one, which has no command. Where
/// every disk is full, nobody could own the shard without it.
fn needed_to_serve(entries: &[Entry]) -> usize {
    let is_command = |entry: &Entry| matches!(entry.payload, EntryPayload::Normal(_));
    let last = entries.iter().rposition(|entry| !is_command(entry));
    let needed = last.map_or(0, |last| last + 1);
    let bytes: usize = entries.iter().take(needed).map(payload_bytes).sum();
    if bytes <= UNDER_WAY_BYTES_MAX {
        needed
    } else {
        0
    }
}

/// All leaderships below that one: in openraft's order, a lower node in the same term.
fn before(leader: LeaderId<u64>) -> LeaderId<u64> {
    match leader.node_id.checked_sub(1) {
        Some(node) => LeaderId::new(leader.term, node),
        None => LeaderId::new(leader.term.saturating_sub(1), u64::MAX),
    }
}

fn millis(span: std::time::Duration) -> u32 {
    u32::try_from(span.as_millis()).unwrap_or(u32::MAX)
}
