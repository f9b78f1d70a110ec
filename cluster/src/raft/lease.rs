//! Leader lease: the time for which an owner may serve without contacting a quorum.
//!
//! After accepting an append or heartbeat, a follower withholds its vote for
//! [`crate::Config::election_max`], which it advertises on connect. A leader whose quorum
//! acknowledged a request *sent* less than that ago is thus the only possible owner. Sending
//! precedes receipt, so the owner's lease ends first. A margin covers clock drift.
//!
//! The owner counts itself toward the quorum, so it must not vote for another node. It rejects vote
//! requests while its lease holds, and suspends the lease while it processes one
//! ([`Lease::suspend`]). A transfer or step-down ends the lease for the rest of the term
//! ([`Lease::relinquish`]).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use openraft::{EmptyNode, LeaderId, Membership};
use parking_lot::Mutex;

use crate::clock::BootInstant;

/// A group's leader lease. Every replica has one, but only the leader uses it.
#[derive(Debug)]
pub(crate) struct Lease {
    node: u64,
    duration: Duration,
    inner: Mutex<Inner>,
    suspensions: AtomicUsize,
}

#[derive(Debug, Default)]
struct Inner {
    /// The leadership that the acknowledgments belong to.
    leader: LeaderId<u64>,
    /// Send time of each node's last acknowledged append.
    send_times: BTreeMap<u64, BootInstant>,
    /// Cached lease expiry.
    expires_at: BootInstant,
    /// Leaderships up to this one have ended, regardless of openraft's state.
    last_yielded: Option<LeaderId<u64>>,
}

impl Lease {
    /// `duration` is the followers' election timeout minus the drift margin.
    pub(crate) fn new(node: u64, duration: Duration) -> Self {
        Self {
            node,
            duration,
            inner: Mutex::default(),
            suspensions: AtomicUsize::new(0),
        }
    }

    /// Records that `node` acknowledged a request sent at `sent_at`.
    pub(crate) fn record_ack(&self, leader: LeaderId<u64>, node: u64, sent_at: BootInstant) {
        let mut inner = self.inner.lock();
        if leader < inner.leader {
            return;
        }
        inner.advance_leader(leader);
        let last_sent_at = inner.send_times.entry(node).or_default();
        *last_sent_at = sent_at.max(*last_sent_at);
    }

    /// Returns `true` if the lease of `leader` is valid at `now`.
    pub(crate) fn is_valid(
        &self,
        leader: LeaderId<u64>,
        members: &Membership<u64, EmptyNode>,
        now: BootInstant,
    ) -> bool {
        if self.suspensions.load(Ordering::SeqCst) > 0 {
            return false;
        }
        let mut inner = self.inner.lock();
        if inner.last_yielded.is_some_and(|yielded| leader <= yielded) {
            return false;
        }

        inner.advance_leader(leader);
        if now >= inner.expires_at {
            let sent_at = self.quorum_send_time(&inner.send_times, members, now);
            if sent_at == Some(now) {
                // This node alone is a quorum. Do not cache that, because a new voter may have a
                // shorter timeout.
                return inner.leader == leader;
            }
            inner.expires_at = sent_at.map_or_default(|sent_at| sent_at.plus(self.duration));
        }
        inner.leader == leader && now < inner.expires_at
    }

    /// The latest send time that a quorum of every voter set has acknowledged.
    pub(crate) fn last_quorum(
        &self,
        leader: LeaderId<u64>,
        members: &Membership<u64, EmptyNode>,
        now: BootInstant,
    ) -> Option<BootInstant> {
        let inner = self.inner.lock();
        if inner.leader != leader {
            return None;
        }
        self.quorum_send_time(&inner.send_times, members, now)
    }

    fn quorum_send_time(
        &self,
        send_times: &BTreeMap<u64, BootInstant>,
        members: &Membership<u64, EmptyNode>,
        now: BootInstant,
    ) -> Option<BootInstant> {
        let quorum_time = |voters: &BTreeSet<u64>| {
            if voters.len() == 1 && voters.contains(&self.node) {
                return Some(now);
            }
            let mut times: Vec<BootInstant> = voters
                .iter()
                .filter_map(|voter| {
                    if *voter == self.node {
                        Some(now)
                    } else {
                        send_times.get(voter).copied()
                    }
                })
                .collect();
            times.sort_unstable_by(|a, b| b.cmp(a));
            times.get(voters.len() / 2).copied()
        };

        let voter_sets = members.get_joint_config();
        if voter_sets.is_empty() {
            return None;
        }
        voter_sets
            .iter()
            .map(quorum_time)
            .try_fold(now, |earliest, time| time.map(|time| time.min(earliest)))
    }

    /// Suspends the lease until the guard is dropped, so that this node may grant a vote.
    pub(crate) fn suspend(&self) -> SuspendGuard<'_> {
        self.suspensions.fetch_add(1, Ordering::SeqCst);
        SuspendGuard(self)
    }

    /// Ends the lease of this leadership permanently.
    pub(crate) fn relinquish(&self, leader: LeaderId<u64>) {
        let mut inner = self.inner.lock();
        inner.last_yielded = inner.last_yielded.max(Some(leader));
        inner.expires_at = BootInstant::default();
    }

    /// Returns `true` if this leadership was given up, even if openraft still reports it.
    pub(crate) fn is_yielded(&self, leader: LeaderId<u64>) -> bool {
        let yielded = self.inner.lock().last_yielded;
        yielded.is_some_and(|yielded| leader <= yielded)
    }
}

impl Inner {
    fn advance_leader(&mut self, leader: LeaderId<u64>) {
        if self.leader < leader {
            self.leader = leader;
            self.send_times.clear();
            self.expires_at = BootInstant::default();
        }
    }
}

/// Suspends the lease while a vote request is processed.
pub(crate) struct SuspendGuard<'a>(&'a Lease);

impl Drop for SuspendGuard<'_> {
    fn drop(&mut self) {
        self.0.suspensions.fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LENGTH: Duration = Duration::from_millis(800);

    fn members(sets: &[&[u64]]) -> Membership<u64, EmptyNode> {
        let sets: Vec<BTreeSet<u64>> = sets
            .iter()
            .map(|set| set.iter().copied().collect())
            .collect();
        Membership::new(sets, None)
    }

    fn at(millis: u64) -> BootInstant {
        BootInstant::from_nanos(millis * 1_000_000)
    }

    const ME: LeaderId<u64> = LeaderId {
        term: 3,
        node_id: 1,
    };

    #[test]
    fn g2_a_lease_runs_from_the_send_time_of_a_quorum_ack() {
        let lease = Lease::new(1, LENGTH);
        let three = members(&[&[1, 2, 3]]);
        assert!(
            !lease.is_valid(ME, &three, at(1000)),
            "no follower has acknowledged"
        );
        lease.record_ack(ME, 2, at(1000));
        assert!(lease.is_valid(ME, &three, at(1799)));
        assert!(!lease.is_valid(ME, &three, at(1800)));
        lease.record_ack(ME, 3, at(1500));
        assert!(lease.is_valid(ME, &three, at(2299)));
        assert!(!lease.is_valid(ME, &members(&[&[1, 2, 3, 4, 5]]), at(2300)));
    }

    #[test]
    fn g2_joint_consensus_needs_acks_from_both_voter_sets() {
        let lease = Lease::new(1, LENGTH);
        let joint = members(&[&[1, 2, 3], &[4, 5, 6]]);
        lease.record_ack(ME, 2, at(1000));
        lease.record_ack(ME, 4, at(1000));
        assert!(!lease.is_valid(ME, &joint, at(1001)));
        lease.record_ack(ME, 6, at(1000));
        assert!(lease.is_valid(ME, &joint, at(1001)));
    }

    #[test]
    fn g2_a_sole_voter_needs_acks_once_voters_are_added() {
        let lease = Lease::new(1, LENGTH);
        assert!(lease.is_valid(ME, &members(&[&[1]]), at(1000)));
        assert!(!lease.is_valid(ME, &members(&[&[1, 2, 3]]), at(1001)));
    }

    #[test]
    fn g2_a_relinquished_or_suspended_lease_is_invalid() {
        let lease = Lease::new(1, LENGTH);
        let sole_voter = members(&[&[1]]);
        assert!(
            lease.is_valid(ME, &sole_voter, at(5)),
            "alone is a majority"
        );
        let suspension = lease.suspend();
        assert!(!lease.is_valid(ME, &sole_voter, at(6)));
        drop(suspension);
        assert!(lease.is_valid(ME, &sole_voter, at(7)));
        lease.relinquish(ME);
        assert!(!lease.is_valid(ME, &sole_voter, at(8)));
        let next = LeaderId { term: 4, ..ME };
        assert!(
            lease.is_valid(next, &sole_voter, at(9)),
            "a later leadership is new"
        );
        assert!(
            !lease.is_valid(ME, &sole_voter, at(10)),
            "the older one is over"
        );
    }
}
