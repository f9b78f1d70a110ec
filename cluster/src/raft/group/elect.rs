//! When a member campaigns, and when an owner gives up.
//!
//! All groups of a node are looked at by one task ([`crate::ticker`]), which also beats their hearts. A campaign has
//! two steps: first the others are asked whether they *would* vote, which changes nothing anywhere, and only with a
//! majority of yes does openraft ask for votes in a new term. So a node that cannot be heard, or that comes back with an
//! old log, disturbs nobody.
//!
//! How long a member waits after the lease that it granted is over:
//!
//! * The link to the leader is down, or nothing was ever heard of one: no longer than its rank among the voters asks
//!   for, so that there is one candidate and not two. Ranks differ from shard to shard, so that a dead node's shards
//!   find different owners.
//! * Otherwise a random time, as Raft has it, and again after each attempt that failed.
//! * Where the disk is slow or full, two leases more.
//! * While the link is up and this node is late itself ([`crate::LocalHealth`]), as much longer as an owner waits then before it
//!   steps down.

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash, Hasher},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use metrics::counter;
use openraft::{EmptyNode, LeaderId, Membership, ServerState};
use tokio::{task::JoinSet, time::timeout};
use umbel_core::ids::{NodeId, Term};
use umbel_storage::{Owner, crash};

use super::{Group, timers::Timers};
use crate::{
    clock::Moment,
    metrics as names,
    raft::{
        mux::Credit,
        rpc::{Answer, Append, Ask},
        types,
    },
};

/// What a look at a group asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Act {
    /// Nothing.
    Wait,
    /// This node leads: its followers have to hear of it.
    Beat,
    /// This node leads and hears nobody: others may, if they are let.
    StepDown,
    /// There is no leader, and it is not this node's turn yet.
    Soon,
    /// There is no leader: try to become one.
    Campaign,
}

impl Group {
    /// What is to be done now. `down` says whether the link to a node is down.
    pub(crate) fn look(&self, now: Moment, down: impl Fn(NodeId) -> bool) -> Act {
        let server = self.server.borrow().clone();
        let members = server.membership_config.membership();
        let mut timers = self.timers.lock();
        if server.state == ServerState::Leader {
            // openraft may not get to hear of it while the disk does not answer: once is enough.
            if self.stepping_down.load(Ordering::Acquire) {
                return Act::Wait;
            }
            let act = self.look_as_leader(&mut timers, server.vote.leader_id, members, now);
            if act == Act::StepDown {
                self.stepping_down.store(true, Ordering::Release);
            }
            return act;
        }
        (timers.leading, timers.mute, timers.spoke) = (None, None, false);
        if now < timers.promised {
            (timers.prompted, timers.fallback) = (None, None);
            return Act::Wait;
        }
        let voters: BTreeSet<u64> = members.voter_ids().collect();
        if !voters.contains(&self.node)
            || server.state == ServerState::Shutdown
            || self.campaigning.load(Ordering::Acquire)
            || self.is_quarantined()
            || (self.is_on_probation() && voters.len() > 1)
        {
            return Act::Wait;
        }
        let leader = server.vote.committed.then_some(server.vote.leader_id);
        let prompted = leader
            .is_some_and(|leader| timers.heard.is_none() || down(NodeId(leader.node_id)))
            || voters.len() == 1;
        let due = if prompted {
            let since = *timers.prompted.get_or_insert(now);
            since.plus(self.stagger(&voters, leader))
        } else {
            let wait = self.random_timeout();
            let usual = *timers.fallback.get_or_insert_with(|| now.plus(wait));
            // Where no leader is known, there is none to be spared.
            leader.map_or(usual, |_| {
                usual.max(timers.promised.plus(self.allowance(now)))
            })
        };
        if now < due || now < timers.not_before {
            return Act::Soon;
        }
        // Nobody gains by an owner whose disk is slow or full: the others may go first.
        let handicap = self.config.election_max.saturating_mul(2);
        if now < due.plus(handicap) && (self.log.pace().is_slow || self.log.admit().is_err()) {
            return Act::Soon;
        }
        self.campaigning.store(true, Ordering::Release);
        Act::Campaign
    }

    fn look_as_leader(
        &self,
        timers: &mut Timers,
        leader: LeaderId<u64>,
        members: &Membership<u64, EmptyNode>,
        now: Moment,
    ) -> Act {
        let since = match timers.leading {
            Some((known, since)) if known == leader => since,
            Some(_) | None => {
                (timers.leading, timers.mute) = (Some((leader, now)), None);
                timers.spoke = false;
                now
            },
        };
        // A transfer gave this leadership away and did not come to its end: its followers would keep to it for ever.
        let is_over = self.leads_in_doubt(leader, members) || self.lease.is_yielded(leader);
        if is_over && !self.fenced.load(Ordering::Acquire) {
            let mute = *timers.mute.get_or_insert(now);
            if now.since(mute) > self.config.election_min {
                return Act::StepDown;
            }
        } else {
            timers.mute = None;
        }
        self.note_speaking(timers, leader, members, now);
        // Two whole leases without a word: whoever could still hear this node would wait for it for ever.
        let quorum = self.lease.last_quorum(leader, members, now);
        let heard = quorum.map_or(since, |quorum| quorum.max(since));
        if timers.spoke {
            timers.answered_in_time = heard;
        }
        // Answers that come too late for a lease do not renew the allowance: others may be able to serve.
        let silence_max = self.config.election_max.saturating_mul(2);
        let in_vain = now.since(timers.answered_in_time.max(since));
        if now.since(heard) > silence_max && in_vain > silence_max + self.allowance(now) {
            return Act::StepDown;
        }
        Act::Beat
    }

    /// How much longer than usual silence may last, because this node is late itself.
    fn allowance(&self, now: Moment) -> Duration {
        let health = self.mux.as_ref().map(|mux| mux.transport().local_health());
        let multiplier = health.map_or(1, |health| health.multiplier(now));
        let leases = 2 * multiplier.saturating_sub(1);
        self.config.election_max.saturating_mul(leases)
    }

    /// Counts a leader that may not speak any more although it gave nothing away.
    fn note_speaking(
        &self,
        timers: &mut Timers,
        leader: LeaderId<u64>,
        members: &Membership<u64, EmptyNode>,
        now: Moment,
    ) {
        let speaks = self.lease.holds(leader, members, now);
        let yielded = self.fenced.load(Ordering::Acquire) || self.lease.is_yielded(leader);
        if timers.spoke && !speaks && !yielded {
            counter!(names::LEASES_LOST).increment(1);
        }
        timers.spoke = speaks;
    }

    /// How much of the promise to a leader is left: until then no vote for anybody else.
    pub(super) fn promised(&self) -> Duration {
        self.timers.lock().promised.since(Moment::now())
    }

    /// The leader this member follows, if it was heard within the last lease.
    pub(crate) fn leader(&self) -> Option<LeaderId<u64>> {
        if let Some(leader) = self.speaks_as() {
            return Some(leader);
        }
        let server = self.server.borrow();
        let (vote, own) = (server.vote, server.vote.leader_id.node_id == self.node);
        drop(server);
        let (leader, at) = self.timers.lock().heard?;
        let fresh = Moment::now() < at.plus(self.config.election_max);
        (vote.committed && !own && vote.leader_id == leader && fresh).then_some(leader)
    }

    /// The owner this member knows of: itself while it serves, or the leader it heard of last.
    pub(crate) fn owner(&self) -> Option<Owner> {
        let own = self.term().map(|term| Owner {
            node: NodeId(self.node),
            term,
        });
        own.or_else(|| {
            let leader = self.leader().filter(|leader| leader.node_id != self.node)?;
            Some(Owner {
                node: NodeId(leader.node_id),
                term: Term(types::owner_term(leader)),
            })
        })
    }

    /// Says to the followers that the leader is there.
    pub(crate) async fn beat(&self) {
        if !self.beat_past_openraft() {
            // An error means that the group has ended, which others notice too.
            drop(self.raft.trigger().heartbeat().await);
        }
    }

    /// Says it to those who have taken everything; false if openraft has to say it to the others.
    fn beat_past_openraft(&self) -> bool {
        let Some(mux) = &self.mux else { return false };
        // A batch may be stuck on its way to the disk, and openraft's core with it; or the core has ended. Then nobody is to
        // hear that all is well.
        let is_busy = self.writing.try_lock().is_err()
            || self.is_quarantined()
            || self.server.has_changed().is_err();
        if self.followers.is_for_openraft(is_busy) {
            return false;
        }
        let (vote, members) = {
            let server = self.server.borrow();
            (server.vote, Arc::clone(&server.membership_config))
        };
        let leader = vote.leader_id;
        let mut is_said = true;
        let members = members.membership();
        let for_learners = self.followers.is_for_learners();
        let voters: Vec<u64> = members.voter_ids().collect();
        for (node, _) in members.nodes() {
            let is_for_it = for_learners || voters.contains(node);
            if *node == self.node || !is_for_it {
                continue;
            }
            let Some(beat) = self.followers.beat(*node, leader) else {
                is_said = false;
                continue;
            };
            let credit = Credit {
                lease: Arc::clone(&self.lease),
                leader,
            };
            let beat = Append::beat(vote, beat.matched, beat.committed);
            mux.beat(NodeId(*node), self.id.0, beat, credit, &self.followers);
        }
        is_said
    }

    /// Gives up a leadership that no majority answers to, or that was given away already.
    pub(crate) async fn step_down(&self) {
        self.try_step_down().await;
        self.stepping_down.store(false, Ordering::Release);
    }

    async fn try_step_down(&self) {
        let leader = {
            let server = self.server.borrow();
            let leads = server.state == ServerState::Leader && server.vote.committed;
            leads.then_some(server.vote.leader_id)
        };
        if let Some(leader) = leader {
            if self.lease.is_yielded(leader) {
                tracing::info!(
                    shard = %self.id,
                    "an ownership transfer did not complete: this node steps down as shard owner"
                );
            } else {
                tracing::warn!(
                    shard = %self.id,
                    "the shard lost its quorum: this node steps down as shard owner"
                );
            }
            counter!(names::STEP_DOWNS).increment(1);
            self.forget(leader).await;
        }
    }

    /// Asks for votes, if a majority would give theirs.
    pub(crate) async fn campaign(self: Arc<Self>) {
        let may = !self.is_on_probation() || self.is_alone_indeed().await;
        let would = may && self.would_win().await;
        let won = would && self.elect(None).await;
        let outcome = match (would, won) {
            (_, true) => "won",
            (true, false) => "lost",
            (false, false) => "denied",
        };
        counter!(names::ELECTIONS, "outcome" => outcome).increment(1);
        let wait = if won {
            Duration::ZERO
        } else {
            self.random_timeout() / 2
        };
        let mut timers = self.timers.lock();
        timers.not_before = Moment::now().plus(wait);
        timers.fallback = None;
        drop(timers);
        self.campaigning.store(false, Ordering::Release);
    }

    /// Asks for votes in a new term, and says whether this node got them. `despite` is the leader that asked it to: the
    /// promise it was given is given back.
    pub(super) async fn elect(&self, despite: Option<LeaderId<u64>>) -> bool {
        if !self.timers.lock().stand(despite) {
            return false;
        }
        crash::point("elect.before");
        let told = self.raft.trigger().elect().await;
        self.timers.lock().stood();
        if told.is_err() {
            self.notice_end();
            return false;
        }
        let mut server = self.server.clone();
        let won =
            server.wait_for(|server| server.state == ServerState::Leader && server.vote.committed);
        let won = timeout(self.config.election_min, won).await;
        crash::point("elect.after");
        won.is_ok_and(|won| won.is_ok())
    }

    async fn would_win(&self) -> bool {
        let members = self.server.borrow().membership_config.membership().clone();
        let mut yes = BTreeSet::from([self.node]);
        if is_quorum(&members, &yes) {
            return true;
        }
        let Some(mux) = &self.mux else { return false };
        let mut asked = JoinSet::new();
        for voter in members.voter_ids().filter(|voter| *voter != self.node) {
            let (mux, group) = (Arc::clone(mux), self.id.0);
            let within = self.config.election_min * 2 / 3;
            let last = self.last_place();
            asked.spawn(async move {
                let ask = Ask::WouldVote { last };
                (
                    voter,
                    mux.ask(NodeId(voter), group, &ask, None, within).await,
                )
            });
        }
        while let Some(answered) = asked.join_next().await {
            if let Ok((voter, Ok(Answer::WouldVote { yes: true, .. }))) = answered {
                yes.insert(voter);
                if is_quorum(&members, &yes) {
                    return true;
                }
            }
        }
        false
    }

    /// How long this voter lets others go first.
    fn stagger(&self, voters: &BTreeSet<u64>, leader: Option<LeaderId<u64>>) -> Duration {
        let place = |voter: u64| {
            let mut hasher = DefaultHasher::new();
            (self.id.0, voter).hash(&mut hasher);
            hasher.finish()
        };
        let others = voters
            .iter()
            .filter(|voter| leader.is_none_or(|leader| leader.node_id != **voter));
        let before = others
            .filter(|voter| place(**voter) < place(self.node))
            .count();
        let step = self.config.heartbeat;
        step.saturating_mul(u32::try_from(before).unwrap_or(u32::MAX))
    }

    fn random_timeout(&self) -> Duration {
        rand::random_range(self.config.election_min..self.config.election_max)
    }
}

/// Whether these are a majority of every set of voters.
pub(super) fn is_quorum(members: &Membership<u64, EmptyNode>, of: &BTreeSet<u64>) -> bool {
    let sets = members.get_joint_config();
    !sets.is_empty()
        && sets
            .iter()
            .all(|voters| voters.intersection(of).count() > voters.len() / 2)
}
