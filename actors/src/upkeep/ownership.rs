//! Shards come and go: what this node owns is recovered before it is served, what it lost is forgotten promptly.

use std::{collections::BTreeMap, sync::Arc};

use tokio::task::{self, JoinSet};
use tracing::{error, info};
use umbel_core::time::Tick;
use umbel_storage::nodes::{Owner, Reach};

use super::{
    gateway_sweep,
    recovery::{self, Recovered},
};
use crate::{
    bookkeeping::deduplication,
    shard::{Shard, common::Common},
};

/// Actors that roll calls may ask in one turn of the clockwork, over all shards. With four turns a second a gateway of
/// ten thousand clients is called through in under a second.
const DOUBTS_MAX: usize = 4_096;
/// Shards that are recovered at the same time. Each takes a worker for ten milliseconds at a time, in which clients wait.
const RECOVERING_MAX: usize = 4;

/// Shards that have come to this node and are being read, each in a task of its own: one that is large, or on a slow disk,
/// keeps neither the others waiting nor what is due in them.
#[derive(Default)]
pub(crate) struct Recoveries {
    tasks: JoinSet<Recovered>,
    under_way: BTreeMap<task::Id, Arc<Shard>>,
    /// How many came to their end since that was logged, and what they found.
    ended: (usize, Recovered),
}

impl Recoveries {
    /// One look at all shards.
    pub(crate) fn follow(&mut self, common: &Common, shards: &[Arc<Shard>]) {
        if !common.is_serving() || common.is_stopping() {
            return;
        }
        let now = common.clock.tick();
        for shard in shards {
            let term = common.ledger.term(shard.id);
            if let Some(term) = term {
                shard.lapse.end(now, shard.is_recovered(term));
            }
            // Whatever became of the shard meanwhile is looked at when its recovery is over.
            if self.is_under_way(shard) {
                continue;
            }
            match term {
                Some(term) if shard.is_recovered(term) || !shard.may_recover(now) => {},
                Some(_) => self.begin(shard),
                None => let_go(shard, now),
            }
        }
    }

    fn is_under_way(&self, shard: &Arc<Shard>) -> bool {
        let mut under_way = self.under_way.values();
        under_way.any(|other| Arc::ptr_eq(other, shard))
    }

    /// Begins to recover a shard, if there is room. Else it is its turn when another one is done.
    fn begin(&mut self, shard: &Arc<Shard>) {
        if self.under_way.len() < RECOVERING_MAX {
            let of = Arc::clone(shard);
            let task = self.tasks.spawn(async move { recovery::shard(&of).await });
            self.under_way.insert(task.id(), Arc::clone(shard));
        }
    }

    /// Resolves when a recovery is over; to nothing if none is under way.
    pub(crate) async fn next(&mut self) -> Option<()> {
        match self.tasks.join_next_with_id().await? {
            Ok((task, recovered)) => {
                self.under_way.remove(&task);
                self.ended.0 += 1;
                self.ended.1 += recovered;
            },
            Err(why) => {
                error!(error = %why, "shard recovery failed");
                if let Some(shard) = self.under_way.remove(&why.id()) {
                    shard.retry_recovery_at(shard.common.clock.tick() + recovery::RETRY);
                }
            },
        }
        Some(())
    }

    /// Logs what was recovered since this was last called: one line for all shards of a node that went.
    pub(crate) fn tell(&mut self) {
        let (shards, found) = std::mem::take(&mut self.ended);
        if shards > 0 {
            let Recovered {
                clients,
                changed,
                failed,
            } = found;
            info!(shards, clients, changed, failed, "shards recovered");
        }
    }
}

/// Forgets a shard that is another node's.
fn let_go(shard: &Arc<Shard>, now: Tick) {
    if shard.is_blank() {
        return;
    }
    let nodes = &shard.common.nodes;
    // Even if this node has not heard to whom.
    let is_lost = shard.lapse.goes_on(now) && !shard.common.ledger.leads(shard.id);
    let is_moved = nodes
        .owner(shard.id)
        .is_some_and(|owner| owner.node != nodes.me());
    if is_moved || is_lost {
        let was_served = shard.shown().is_some();
        shard.drop_all();
        if was_served {
            info!(shard = %shard.id, "this node no longer serves the shard");
        }
    }
}

/// Notes which shards have somebody who serves them, here or elsewhere.
pub(super) fn note_served(common: &Common, shards: &[Arc<Shard>], now: Tick) {
    let peers = common.nodes.peers();
    let is_there = |owner: Owner| {
        let mut connected = peers.iter().filter(|peer| peer.reach == Reach::Connected);
        connected.any(|peer| peer.node == owner.node)
    };
    for shard in shards {
        if shard.term().is_ok() || common.nodes.owner(shard.id).is_some_and(is_there) {
            shard.served.note(now);
        }
    }
}

/// What the owner of shards has to do now and then.
pub(super) fn attend(shards: &[Arc<Shard>], now: Tick) {
    let Some(first) = shards.first() else { return };
    // What clients ask for goes first.
    let mut budget = first.common.in_flight.spare().min(DOUBTS_MAX);
    for shard in shards {
        let Ok(term) = shard.term() else { continue };
        gateway_sweep::turn(shard, now, &mut budget);
        let ledger = shard.common.ledger.as_ref();
        deduplication::prune(ledger, (shard.id, term), &shard.applied, now);
    }
}
