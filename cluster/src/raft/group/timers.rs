//! Election timers, and a follower's promise to withhold its vote.
//!
//! openraft processes votes and appends in order. The heartbeat fast path
//! ([`Timers::accept_heartbeat`]) bypasses it and must not make a promise that openraft is about to
//! break. Every request that can change the leader is therefore recorded here before openraft
//! receives it.

use std::time::Duration;

use openraft::LeaderId;

use crate::clock::BootInstant;

/// Election state of one replica.
#[derive(Debug)]
pub(crate) struct Timers {
    /// End of the promise not to vote for another leader.
    pub(super) vote_blocked_until: BootInstant,
    /// Leader and time of the last accepted append.
    pub(super) last_append: Option<(LeaderId<u64>, BootInstant)>,
    /// Generation counter, incremented when a campaign starts and when it is queued.
    campaign_generation: u64,
    /// The leader that openraft is known to follow. Cleared by any request that can change it.
    current_leader: Option<LeaderId<u64>>,
    /// Number of times that `current_leader` was invalidated.
    leader_generation: u64,
    /// Number of vote requests in progress.
    pending_votes: u32,
    /// Time at which the leader was first presumed dead.
    pub(super) leader_lost_at: Option<BootInstant>,
    /// The randomized election deadline.
    pub(super) election_deadline: Option<BootInstant>,
    /// Backoff deadline after a failed campaign.
    pub(super) backoff_until: BootInstant,
    /// This node's current leadership and its start time.
    pub(super) leadership: Option<(LeaderId<u64>, BootInstant)>,
    /// Time since which this node has been the leader after giving up its lease.
    pub(super) yielded_at: Option<BootInstant>,
    /// Number of campaigns not yet in openraft's queue. See [`Timers::begin_campaign`].
    pending_campaigns: u32,
    /// The lease was valid at the last tick.
    pub(super) had_lease: bool,
    /// Send time of the last request that a quorum acknowledged within the lease.
    pub(super) last_timely_ack: BootInstant,
}

/// The generation counters at the start of an append.
#[derive(Clone, Copy, Debug)]
pub(in crate::raft) struct AppendTicket {
    campaign_generation: u64,
    leader_generation: u64,
}

impl Timers {
    /// `vote_blocked_until` covers a promise that this node may have made just before it restarted.
    pub(super) fn new(vote_blocked_until: BootInstant) -> Self {
        Self {
            vote_blocked_until,
            last_append: None,
            campaign_generation: 0,
            current_leader: None,
            leader_generation: 0,
            pending_votes: 0,
            leader_lost_at: None,
            election_deadline: None,
            backoff_until: BootInstant::default(),
            leadership: None,
            yielded_at: None,
            pending_campaigns: 0,
            had_lease: false,
            last_timely_ack: BootInstant::default(),
        }
    }

    /// Call before passing an append to openraft. An append that began before a campaign must not
    /// be acknowledged after it, because the campaign broke the promise.
    pub(super) fn begin_append(&mut self, leader: LeaderId<u64>) -> AppendTicket {
        if self.current_leader != Some(leader) {
            self.invalidate_leader();
        }
        AppendTicket {
            campaign_generation: self.campaign_generation,
            leader_generation: self.leader_generation,
        }
    }

    /// Call before any request that can change openraft's leader.
    pub(super) fn invalidate_leader(&mut self) {
        self.current_leader = None;
        self.leader_generation += 1;
    }

    /// Records the promise for an accepted append. Returns `false` if a campaign has started
    /// meanwhile.
    pub(super) fn finish_append(
        &mut self,
        leader: LeaderId<u64>,
        lease_duration: Duration,
        ticket: AppendTicket,
    ) -> bool {
        if ticket.campaign_generation != self.campaign_generation || self.pending_campaigns > 0 {
            return false;
        }
        if ticket.leader_generation == self.leader_generation {
            self.current_leader = Some(leader);
        }
        self.grant_leader_lease(leader, lease_duration);
        true
    }

    /// Records the promise for a heartbeat that bypasses openraft. Returns `false` if only openraft
    /// knows whether that leader is current.
    pub(super) fn accept_heartbeat(
        &mut self,
        leader: LeaderId<u64>,
        lease_duration: Duration,
    ) -> bool {
        let is_followed = self.current_leader == Some(leader) && self.pending_votes == 0;
        if is_followed {
            self.grant_leader_lease(leader, lease_duration);
        }
        is_followed
    }

    /// Returns `true` if the promise has expired. The fast path is then disabled until
    /// [`Timers::finish_vote`].
    pub(super) fn try_begin_vote(&mut self) -> bool {
        let may_vote = BootInstant::now() >= self.vote_blocked_until;
        self.pending_votes += u32::from(may_vote);
        may_vote
    }

    /// Call after openraft has processed a vote request.
    pub(super) fn finish_vote(&mut self) {
        self.invalidate_leader();
        self.pending_votes -= 1;
    }

    fn grant_leader_lease(&mut self, leader: LeaderId<u64>, lease_duration: Duration) {
        let now = BootInstant::now();
        self.last_append = Some((leader, now));
        self.vote_blocked_until = self.vote_blocked_until.max(now.plus(lease_duration));
        self.leader_lost_at = None;
        self.election_deadline = None;
        self.backoff_until = BootInstant::default();
    }

    /// Ends the promise to leaders up to `released_leader` after a granted vote or a release, and
    /// resets the election timers.
    pub(super) fn on_leader_released(&mut self, released_leader: LeaderId<u64>) {
        if self
            .last_append
            .is_none_or(|(last_leader, _)| last_leader <= released_leader)
        {
            self.vote_blocked_until = BootInstant::default();
        }
        self.invalidate_leader();
        self.leader_lost_at = None;
        self.election_deadline = None;
    }

    /// Starts a campaign unless a promise forbids it. `released_leader` is a leader that released
    /// its promise. No append is acknowledged until [`Timers::campaign_queued`], because openraft
    /// could accept one just before the campaign breaks its promise.
    pub(super) fn begin_campaign(&mut self, released_leader: Option<LeaderId<u64>>) -> bool {
        // An earlier leader cannot release a promise made to a later one.
        let is_released = released_leader.is_some_and(|leader| {
            let last_leader = self.last_append.map(|(last_leader, _)| last_leader);
            last_leader.is_none_or(|last_leader| last_leader <= leader)
        });
        if !is_released && BootInstant::now() < self.vote_blocked_until {
            return false;
        }

        self.invalidate_leader();
        self.campaign_generation += 1;
        self.pending_campaigns += 1;
        true
    }

    /// Call once the campaign is in openraft's queue. Later appends are ordered after it.
    pub(super) fn campaign_queued(&mut self) {
        self.invalidate_leader();
        self.campaign_generation += 1;
        self.pending_campaigns -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_mins(1);
    const FIRST: LeaderId<u64> = LeaderId {
        term: 3,
        node_id: 1,
    };
    const NEXT: LeaderId<u64> = LeaderId {
        term: 4,
        node_id: 2,
    };

    /// G2: a campaign is queued, so openraft may process a later append first.
    #[test]
    fn g2_no_append_is_acknowledged_until_the_campaign_is_queued() {
        let mut timers = Timers::new(BootInstant::default());
        let earlier_append = timers.begin_append(FIRST);
        assert!(timers.begin_campaign(None));
        let concurrent_append = timers.begin_append(FIRST);
        assert!(
            !timers.finish_append(FIRST, LEASE, earlier_append),
            "the append began before the campaign"
        );
        assert!(
            !timers.finish_append(FIRST, LEASE, concurrent_append),
            "openraft may have processed the append first"
        );
        timers.campaign_queued();
        assert!(
            !timers.finish_append(FIRST, LEASE, concurrent_append),
            "the append is still stale"
        );
        let later_append = timers.begin_append(NEXT);
        assert!(timers.finish_append(NEXT, LEASE, later_append));
        assert!(!timers.begin_campaign(None), "a promise is kept");
    }

    /// G2: the fast path applies only while openraft is known to follow that leader.
    #[test]
    fn g2_the_fast_path_is_disabled_while_the_leader_may_change() {
        let zero_lease = Duration::ZERO;
        let mut timers = Timers::new(BootInstant::default());
        let follow_leader = |timers: &mut Timers| {
            let append = timers.begin_append(FIRST);
            assert!(
                timers.finish_append(FIRST, zero_lease, append)
                    && timers.accept_heartbeat(FIRST, zero_lease)
            );
        };
        assert!(
            !timers.accept_heartbeat(FIRST, zero_lease),
            "there is no leader yet"
        );
        follow_leader(&mut timers);
        assert!(!timers.accept_heartbeat(NEXT, zero_lease), "another one");

        assert!(timers.try_begin_vote());
        let late_append = timers.begin_append(FIRST);
        assert!(
            !timers.accept_heartbeat(FIRST, zero_lease),
            "another may get the vote"
        );
        timers.finish_vote();
        assert!(timers.finish_append(FIRST, zero_lease, late_append));
        assert!(
            !timers.accept_heartbeat(FIRST, zero_lease),
            "the append may have preceded the vote"
        );

        follow_leader(&mut timers);
        assert!(timers.begin_campaign(None));
        timers.campaign_queued();
        assert!(
            !timers.accept_heartbeat(FIRST, zero_lease),
            "this member may lead by now"
        );

        follow_leader(&mut timers);
        assert!(timers.accept_heartbeat(FIRST, LEASE));
        assert!(
            !timers.try_begin_vote() && !timers.begin_campaign(None),
            "it is a promise"
        );
    }

    /// G2: a late message from an earlier leader does not release the promise to a later one.
    #[test]
    fn g2_only_the_same_or_a_later_leader_can_release_a_promise() {
        let mut timers = Timers::new(BootInstant::default());
        let append = timers.begin_append(NEXT);
        assert!(timers.finish_append(NEXT, LEASE, append));
        assert!(!timers.begin_campaign(Some(FIRST)));
        assert!(timers.begin_campaign(Some(NEXT)));
    }
}
