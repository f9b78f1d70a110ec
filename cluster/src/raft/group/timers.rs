//! What a member of a group has promised, and when it campaigns.
//!
//! openraft decides votes and appends one after the other. What is answered without it ([`Timers::felt`]) must never promise what
//! openraft is about to break: so it is noted here before openraft is asked anything after which it may follow another leader.

use std::time::Duration;

use openraft::LeaderId;

use crate::clock::Moment;

/// What a member knows of its leader, and when it campaigns.
#[derive(Debug)]
pub(crate) struct Timers {
    /// Until then this member has promised to elect nobody but the leader it heard.
    pub(super) promised: Moment,
    /// When the last append of a leader was taken, and whose.
    pub(super) heard: Option<(LeaderId<u64>, Moment)>,
    /// How often this member stood for election.
    elections: u64,
    /// The leader that openraft follows, as long as it was asked nothing after which it may follow another.
    followed: Option<LeaderId<u64>>,
    /// How often it was asked such a thing.
    turns: u64,
    /// How many votes are being decided.
    deciding: u32,
    /// When the leader's silence was first put down to its being gone.
    pub(super) prompted: Option<Moment>,
    /// When to campaign if nothing else says so.
    pub(super) fallback: Option<Moment>,
    /// Not before then: an attempt has failed.
    pub(super) not_before: Moment,
    /// Since when this node leads, if it does.
    pub(super) leading: Option<(LeaderId<u64>, Moment)>,
    /// Since when this node has led without the right to speak, which it gave away.
    pub(super) mute: Option<Moment>,
    /// How many campaigns are on their way into openraft's queue; see [`Timers::stand`].
    standing: u32,
    /// Whether it could speak for the group when it was last looked at.
    pub(super) spoke: bool,
    /// When it sent what a majority last answered in time for a lease.
    pub(super) answered_in_time: Moment,
}

/// What a member had promised when it took an append.
#[derive(Clone, Copy, Debug)]
pub(in crate::raft) struct Taken {
    elections: u64,
    turns: u64,
}

impl Timers {
    /// A group that had a leader once may have heard of it a moment before this node was started.
    pub(super) fn new(promised: Moment) -> Self {
        Self {
            promised,
            heard: None,
            elections: 0,
            followed: None,
            turns: 0,
            deciding: 0,
            prompted: None,
            fallback: None,
            not_before: Moment::default(),
            leading: None,
            mute: None,
            standing: 0,
            spoke: false,
            answered_in_time: Moment::default(),
        }
    }

    /// openraft is about to be given an append of this leader. One that was taken before this member stood for election must
    /// not be answered after it: the answer is a promise that was not kept.
    pub(super) fn takes(&mut self, leader: LeaderId<u64>) -> Taken {
        if self.followed != Some(leader) {
            self.turn();
        }
        Taken {
            elections: self.elections,
            turns: self.turns,
        }
    }

    /// openraft is about to be asked something after which it may follow another leader, or none.
    pub(super) fn turn(&mut self) {
        self.followed = None;
        self.turns += 1;
    }

    /// A leader's append was taken, and its answer promises not to elect another for a while. False if this member
    /// stood for election itself meanwhile, or is about to.
    pub(super) fn heard(&mut self, leader: LeaderId<u64>, lease: Duration, taken: Taken) -> bool {
        if taken.elections != self.elections || self.standing > 0 {
            return false;
        }
        if taken.turns == self.turns {
            self.followed = Some(leader);
        }
        self.promise(leader, lease);
        true
    }

    /// The same for a heartbeat that openraft was not given. False if only openraft knows whether that leader still leads.
    pub(super) fn felt(&mut self, leader: LeaderId<u64>, lease: Duration) -> bool {
        let is_followed = self.followed == Some(leader) && self.deciding == 0;
        if is_followed {
            self.promise(leader, lease);
        }
        is_followed
    }

    /// Whether this member may give its vote to another than the leader it heard. openraft decides then, and nothing is promised
    /// without it until [`Timers::decided`].
    pub(super) fn may_vote(&mut self) -> bool {
        let may = Moment::now() >= self.promised;
        self.deciding += u32::from(may);
        may
    }

    /// openraft gave the vote, or not.
    pub(super) fn decided(&mut self) {
        self.turn();
        self.deciding -= 1;
    }

    fn promise(&mut self, leader: LeaderId<u64>, lease: Duration) {
        let now = Moment::now();
        self.heard = Some((leader, now));
        self.promised = self.promised.max(now.plus(lease));
        self.prompted = None;
        self.fallback = None;
        self.not_before = Moment::default();
    }

    /// A vote was given to a candidate, or a leader let go: the promise to whoever led before is over, and whoever comes
    /// next gets some time.
    pub(super) fn released(&mut self, upto: LeaderId<u64>) {
        if self.heard.is_none_or(|(heard, _)| heard <= upto) {
            self.promised = Moment::default();
        }
        self.turn();
        self.prompted = None;
        self.fallback = None;
    }

    /// Stands for election, unless that was promised not to happen; `despite` is the leader that gives back the promise
    /// it was given. Until [`Timers::stood`] no append is answered: openraft may take one before it hears of the campaign,
    /// and a promise given then would be broken at once.
    pub(super) fn stand(&mut self, despite: Option<LeaderId<u64>>) -> bool {
        // What was promised to a later leader is not for an earlier one to give back.
        let given_back = despite.is_some_and(|leader| {
            let heard = self.heard.map(|(heard, _)| heard);
            heard.is_none_or(|heard| heard <= leader)
        });
        if !given_back && Moment::now() < self.promised {
            return false;
        }
        self.turn();
        self.elections += 1;
        self.standing += 1;
        true
    }

    /// The campaign is in openraft's queue: whatever it takes from here on, it takes after it.
    pub(super) fn stood(&mut self) {
        self.turn();
        self.elections += 1;
        self.standing -= 1;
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

    /// G2: openraft takes this member's campaign from a queue, and may take an append before it that came later.
    #[test]
    fn g2_who_stands_promises_nothing_until_openraft_has_heard_of_it() {
        let mut timers = Timers::new(Moment::default());
        let before = timers.takes(FIRST);
        assert!(timers.stand(None));
        let meanwhile = timers.takes(FIRST);
        assert!(!timers.heard(FIRST, LEASE, before), "taken before it stood");
        assert!(
            !timers.heard(FIRST, LEASE, meanwhile),
            "maybe taken before the campaign was"
        );
        timers.stood();
        assert!(
            !timers.heard(FIRST, LEASE, meanwhile),
            "the same, told later"
        );
        let taken = timers.takes(NEXT);
        assert!(timers.heard(NEXT, LEASE, taken));
        assert!(!timers.stand(None), "a promise is kept");
    }

    /// G2: a heartbeat that openraft does not see is answered only as long as openraft follows that leader for sure.
    #[test]
    fn g2_openraft_is_asked_who_leads_as_soon_as_it_may_follow_another() {
        let soon = Duration::ZERO;
        let mut timers = Timers::new(Moment::default());
        let follows = |timers: &mut Timers| {
            let taken = timers.takes(FIRST);
            assert!(timers.heard(FIRST, soon, taken) && timers.felt(FIRST, soon));
        };
        assert!(!timers.felt(FIRST, soon), "nobody has led yet");
        follows(&mut timers);
        assert!(!timers.felt(NEXT, soon), "another one");

        assert!(timers.may_vote());
        let late = timers.takes(FIRST);
        assert!(!timers.felt(FIRST, soon), "another may get the vote");
        timers.decided();
        assert!(timers.heard(FIRST, soon, late));
        assert!(!timers.felt(FIRST, soon), "maybe taken before the vote was");

        follows(&mut timers);
        assert!(timers.stand(None));
        timers.stood();
        assert!(!timers.felt(FIRST, soon), "this member may lead by now");

        follows(&mut timers);
        assert!(timers.felt(FIRST, LEASE));
        assert!(!timers.may_vote() && !timers.stand(None), "it is a promise");
    }

    /// G2: a word of an earlier leader that came late does not break the promise that a later one was given.
    #[test]
    fn g2_a_promise_is_given_back_by_whom_it_was_given_to_or_by_a_later_leader() {
        let mut timers = Timers::new(Moment::default());
        let taken = timers.takes(NEXT);
        assert!(timers.heard(NEXT, LEASE, taken));
        assert!(!timers.stand(Some(FIRST)));
        assert!(timers.stand(Some(NEXT)));
    }
}
