//! Shards that come to this node and go, and what follows for homes.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use umbel_core::ids::{NodeId, SessionEpoch, ShardId, Term};
use umbel_storage::{
    Refusal,
    nodes::{Boot, Peer, Reach},
};

use super::shards::{GENERATION_SHIFT, Readiness};
use crate::broker::{
    fleet::Known,
    sessions::{Sessions, recover::Recovered},
};

/// Between two tries to take a shard up, and between two questions to the fleet.
const TICK: Duration = Duration::from_secs(1);

/// How often it is tried to learn of the fleet whether a recovered session is one.
const ORPHAN_TRIES: u32 = 60;

impl Sessions {
    /// Takes up shards this node owns now, and gives up those it does not.
    pub(in crate::broker) fn follow_shards(self: &Arc<Self>) {
        for shard in (0..self.common.ledger.shards()).map(ShardId) {
            let (before, term) = (self.homes.readiness(shard), self.common.ledger.term(shard));
            match (before, term) {
                (Readiness::Ready(known) | Readiness::Recovering(known), Some(term))
                    if known == term => {},
                (_, Some(term)) => {
                    if self.homes.turn(shard, before, Readiness::Recovering(term)) {
                        self.retire(shard, before);
                        let sessions = Arc::clone(self);
                        tokio::spawn(async move { sessions.take_up(shard, term).await });
                    }
                },
                // a lease may lapse for a moment: the homes stay, and answer nobody, until another owner is known
                (Readiness::Ready(known), None) if self.is_elsewhere(shard, known) => {
                    if self.homes.turn(shard, before, Readiness::Absent) {
                        self.retire(shard, before);
                    }
                },
                (_, None) => {},
            }
        }
    }

    fn is_elsewhere(&self, shard: ShardId, known: Term) -> bool {
        self.common
            .nodes
            .owner(shard)
            .is_some_and(|owner| owner.term > known && owner.node != self.common.nodes.me())
    }

    /// The homes of a shard are elsewhere. Their rows stay: they are the next home's.
    fn retire(self: &Arc<Self>, shard: ShardId, before: Readiness) {
        if let Readiness::Ready(term) = before {
            self.routing.shard_lost(shard);
            tracing::debug!(%shard, term = term.0, "sessions unloaded");
        }
        let mut here = Vec::new();
        self.homes.for_each(|home| {
            if home.shard() == shard {
                here.push(Arc::clone(home));
            }
        });
        for home in here {
            let mut place = self.homes.lock(home.client());
            if place
                .get(home.client())
                .is_some_and(|known| Arc::ptr_eq(known, &home))
            {
                place.remove(home.client());
            }
            let ended = home.end(None);
            self.routing.leave_all(&ended.subscriptions, &home);
        }
    }

    /// Reads what the homes before left, and begins to serve.
    async fn take_up(self: Arc<Self>, shard: ShardId, term: Term) {
        let recovering = Readiness::Recovering(term);
        let is_taken_up = {
            // a reading for a term that is over may still go on: what it leaves has to be cleared away before
            let _turn = self.homes.take_turn(shard).await;
            self.homes.readiness(shard) == recovering && self.take_up_now(shard, term).await
        };
        if is_taken_up {
            self.end_orphans_of(shard).await;
            let sessions = Arc::clone(&self);
            drop(tokio::task::spawn_blocking(move || sessions.adopt_sessions(shard)).await);
            return;
        }
        // the next look tries again, if the shard is still ours
        tokio::time::sleep(TICK).await;
        self.homes.turn(shard, recovering, Readiness::Absent);
    }

    async fn take_up_now(self: &Arc<Self>, shard: ShardId, term: Term) -> bool {
        let recovering = Readiness::Recovering(term);
        let found = self.recover_in(shard, term).await;
        let found = found.filter(|_| {
            let ready = Readiness::Ready(term);
            self.homes.turn(shard, recovering, ready)
        });
        let Some(found) = found else {
            self.retire(shard, recovering);
            return false;
        };
        self.routing.shard_ready(shard, term);
        tracing::debug!(
            %shard,
            sessions = found.sessions,
            queued = found.queued,
            unreadable = found.unreadable,
            "sessions loaded"
        );
        true
    }

    async fn recover_in(self: &Arc<Self>, shard: ShardId, term: Term) -> Option<Recovered> {
        let sessions = Arc::clone(self);
        let queues = tokio::task::spawn_blocking(move || sessions.read_queues(shard))
            .await
            .ok()?;
        if !queues.is_whole {
            return None; // without every number known, one might be given out again
        }
        // above every number that was given out: see the module
        let generation = queues.generation.max(queues.highest >> GENERATION_SHIFT) + 1;
        self.homes.begin_generation(shard, generation);
        match self.propose(shard, term, Vec::new()).await {
            Ok(()) => self.homes.generation_written(shard, generation),
            // who only reads is served all the same
            Err(Refusal::StorageFull) => {
                let sessions = Weak::clone(&self.this);
                tokio::spawn(write_generation(sessions, (shard, term), generation));
            },
            Err(_) => return None,
        }
        let sessions = Arc::clone(self);
        tokio::task::spawn_blocking(move || {
            let mut found = Recovered::default();
            sessions.recover_shard(shard, term, queues, &mut found);
            found
        })
        .await
        .ok()
    }

    /// Ends recovered sessions of a shard that the fleet does not know, once the fleet knows its own.
    async fn end_orphans_of(self: &Arc<Self>, shard: ShardId) {
        let mut recovered = Vec::new();
        self.homes.for_each(|home| {
            if home.shard() == shard && home.epoch() == SessionEpoch::default() {
                recovered.push(Arc::clone(home));
            }
        });
        let (mut tries, mut ended) = (0, 0_usize);
        while !recovered.is_empty() && tries < ORPHAN_TRIES && self.home_ready(shard) {
            recovered.retain(|home| {
                let known = self
                    .common
                    .fleet()
                    .map_or(Known::Unclear, |fleet| fleet.known(home.client()));
                if known == Known::NoSession && home.epoch() == SessionEpoch::default() {
                    self.end_home(home.client(), SessionEpoch::default());
                    ended += 1;
                }
                known == Known::Unclear
            });
            tries += 1;
            tokio::time::sleep(TICK).await;
        }
        if ended > 0 {
            tracing::warn!(%shard, sessions = ended, "removed the stored data of ended sessions");
        }
    }

    /// Windows of gateways that are gone are no windows, and what members of shared groups had there is for others.
    pub(in crate::broker) fn follow_gateways(&self, peers: &[Peer]) {
        let state: BTreeMap<NodeId, Peer> = peers.iter().map(|peer| (peer.node, *peer)).collect();
        let is_lost = |node, boot: Boot| {
            state.get(&node).is_none_or(|peer| {
                peer.reach == Reach::Gone || peer.boot.is_some_and(|now| now > boot)
            })
        };
        self.detach_lost(is_lost);
        self.leave_to_others(self.routing.reclaim(is_lost));
    }
}

/// Writes a generation for which there was no room, unless a row of a session does so before.
async fn write_generation(
    sessions: Weak<Sessions>,
    (shard, term): (ShardId, Term),
    generation: u64,
) {
    loop {
        tokio::time::sleep(TICK).await;
        let Some(written) = sessions
            .upgrade()
            .map(|sessions| sessions.propose(shard, term, Vec::new()))
        else {
            return;
        };
        match written.await {
            Ok(()) => break,
            Err(Refusal::StorageFull | Refusal::Busy | Refusal::Unknown) => {},
            Err(Refusal::NotOwner | Refusal::TooLarge | Refusal::Quarantined) => return,
        }
    }
    if let Some(sessions) = sessions.upgrade() {
        sessions.homes.generation_written(shard, generation);
    }
}
