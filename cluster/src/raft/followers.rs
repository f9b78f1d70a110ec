//! Tracks followers outside openraft to reduce heartbeat and commit traffic.
//!
//! openraft sends a separate message for each commit and routes each heartbeat through four tasks.
//! For a caught-up follower, both carry only liveness and the commit index. These are sent directly
//! instead, in one frame per peer for all groups. Commit notifications wait for the next append or
//! heartbeat, because nothing waits for a follower to apply.
//!
//! A follower that fails to acknowledge is left to openraft until an append succeeds.

use std::collections::BTreeMap;

use openraft::{LeaderId, raft::AppendEntriesRequest};
use parking_lot::Mutex;

use crate::raft::types::{EntryId, Types};

/// Every Nth heartbeat goes through openraft, so that the lease expires if its core hangs on either
/// side.
const OPENRAFT_HEARTBEAT_PERIOD: u32 = 8;
/// Only every Nth heartbeat goes to learners. They do not vote, and they are most of a large
/// cluster.
const LEARNER_HEARTBEAT_PERIOD: u32 = 4;

/// The followers of one group, as its owner sees them.
#[derive(Debug)]
pub(crate) struct Followers {
    /// Commit notifications may be deferred.
    defers_commits: bool,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    followers: BTreeMap<u64, Follower>,
    heartbeat_phase: u32,
}

/// A follower that has acknowledged an append of this leader.
#[derive(Clone, Copy, Debug)]
struct Follower {
    leader: LeaderId<u64>,
    /// The last log ID known to be replicated.
    matched: Option<EntryId>,
    /// The commit ID to send with the next heartbeat.
    committed: Option<EntryId>,
    /// A heartbeat is in flight.
    is_in_flight: bool,
}

/// The contents of a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Heartbeat {
    /// A log ID that the follower has.
    pub(crate) matched: Option<EntryId>,
    pub(crate) committed: Option<EntryId>,
}

impl Followers {
    /// `phase` staggers the groups, so that their openraft heartbeats do not coincide.
    pub(crate) fn new(defers_commits: bool, phase: u64) -> Self {
        let heartbeat_phase =
            u32::try_from(phase % u64::from(OPENRAFT_HEARTBEAT_PERIOD)).unwrap_or_default();
        Self {
            defers_commits,
            inner: Mutex::new(Inner {
                followers: BTreeMap::new(),
                heartbeat_phase,
            }),
        }
    }

    /// Returns `true` if the request can be skipped because the next heartbeat carries its commit
    /// ID.
    pub(crate) fn try_defer(&self, node: u64, request: &AppendEntriesRequest<Types>) -> bool {
        let mut inner = self.inner.lock();
        let leader = request.vote.leader_id;
        let committed = request.leader_commit;
        let entry = inner.followers.get_mut(&node);
        if let Some(follower) = entry.filter(|entry| {
            self.defers_commits
                && request.entries.is_empty()
                && entry.leader == leader
                && request.prev_log_id <= entry.matched
        }) {
            follower.committed = follower.committed.max(committed);
            return true;
        }

        inner.followers.remove(&node);
        false
    }

    /// Records a successful append.
    pub(crate) fn record_append(&self, node: u64, leader: LeaderId<u64>, heartbeat: Heartbeat) {
        let Heartbeat { matched, committed } = heartbeat;
        let follower = Follower {
            leader,
            matched,
            committed,
            is_in_flight: false,
        };
        self.inner.lock().followers.insert(node, follower);
    }

    /// Advances the heartbeat counter. Returns `true` if openraft must send this heartbeat, which
    /// it always must while busy.
    pub(crate) fn advance_heartbeat_cycle(&self, is_busy: bool) -> bool {
        let mut inner = self.inner.lock();
        inner.heartbeat_phase = (inner.heartbeat_phase + 1) % OPENRAFT_HEARTBEAT_PERIOD;
        let is_due = is_busy || inner.heartbeat_phase == 0;
        if is_due {
            inner.followers.clear();
        }
        is_due
    }

    /// Returns `true` if this heartbeat also goes to learners.
    pub(crate) fn is_learner_heartbeat_due(&self) -> bool {
        self.inner
            .lock()
            .heartbeat_phase
            .is_multiple_of(LEARNER_HEARTBEAT_PERIOD)
    }

    /// Builds a direct heartbeat. Returns `None` if openraft must contact the follower.
    pub(crate) fn next_heartbeat(&self, node: u64, leader: LeaderId<u64>) -> Option<Heartbeat> {
        let mut inner = self.inner.lock();
        let follower = inner.followers.get_mut(&node)?;
        if follower.leader != leader || follower.is_in_flight {
            inner.followers.remove(&node);
            return None;
        }
        follower.is_in_flight = true;
        Some(Heartbeat {
            matched: follower.matched,
            committed: follower.committed,
        })
    }

    /// Records a heartbeat acknowledgment.
    pub(crate) fn record_ack(&self, node: u64, leader: LeaderId<u64>) {
        let mut inner = self.inner.lock();
        let entry = inner.followers.get_mut(&node);
        if let Some(follower) = entry.filter(|follower| follower.leader == leader) {
            follower.is_in_flight = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft::{CommittedLeaderId, Vote};

    use super::*;

    const LEADER: LeaderId<u64> = LeaderId {
        term: 3,
        node_id: 1,
    };

    fn id(index: u64) -> EntryId {
        EntryId::new(CommittedLeaderId::new(3, 1), index)
    }

    fn notice(prev: u64, commit: u64) -> AppendEntriesRequest<Types> {
        AppendEntriesRequest {
            vote: Vote::new_committed(3, 1),
            prev_log_id: Some(id(prev)),
            entries: Vec::new(),
            leader_commit: Some(id(commit)),
        }
    }

    fn beat(matched: u64, committed: u64) -> Heartbeat {
        Heartbeat {
            matched: Some(id(matched)),
            committed: Some(id(committed)),
        }
    }

    #[test]
    fn a_commit_is_sent_with_the_next_heartbeat() {
        let followers = Followers::new(true, 0);
        assert!(
            !followers.try_defer(2, &notice(5, 4)),
            "the follower is not tracked yet"
        );
        followers.record_append(2, LEADER, beat(5, 4));
        assert!(followers.try_defer(2, &notice(5, 5)));
        assert_eq!(followers.next_heartbeat(2, LEADER), Some(beat(5, 5)));

        let prompt = Followers::new(false, 0);
        prompt.record_append(2, LEADER, beat(5, 4));
        assert!(
            !prompt.try_defer(2, &notice(5, 5)),
            "this group does not wait"
        );
    }

    #[test]
    fn an_unresponsive_follower_falls_back_to_openraft() {
        let followers = Followers::new(true, 0);
        followers.record_append(2, LEADER, beat(5, 5));
        assert!(followers.next_heartbeat(2, LEADER).is_some());
        followers.record_ack(2, LEADER);
        assert!(followers.next_heartbeat(2, LEADER).is_some());
        assert_eq!(
            followers.next_heartbeat(2, LEADER),
            None,
            "the last heartbeat is unacknowledged"
        );
        followers.record_ack(2, LEADER);
        assert_eq!(
            followers.next_heartbeat(2, LEADER),
            None,
            "it came too late"
        );
        assert!(!followers.try_defer(2, &notice(5, 5)));
        followers.record_append(2, LEADER, beat(5, 5));
        assert!(followers.next_heartbeat(2, LEADER).is_some());
    }

    #[test]
    fn another_leadership_begins_with_openraft() {
        let followers = Followers::new(true, 0);
        followers.record_append(2, LEADER, beat(5, 5));
        let next = LeaderId { term: 4, ..LEADER };
        assert_eq!(followers.next_heartbeat(2, next), None);
    }

    #[test]
    fn openraft_sends_heartbeats_periodically_and_while_busy() {
        let followers = Followers::new(true, 0);
        let turns =
            (0..OPENRAFT_HEARTBEAT_PERIOD * 2).filter(|_| followers.advance_heartbeat_cycle(false));
        assert_eq!(turns.count(), 2);
        followers.record_append(2, LEADER, beat(5, 5));
        assert!(followers.advance_heartbeat_cycle(true));
        assert!(
            !followers.try_defer(2, &notice(5, 5)),
            "openraft's heartbeat must be sent"
        );
    }
}
