//! Messages that other nodes handed over lately, so that one that is handed over again is not delivered twice.

use std::{
    collections::{BTreeMap, VecDeque},
    task::{Context, Poll, Waker},
};

use parking_lot::Mutex;
use umbel_core::ids::NodeId;

use crate::broker::{
    peers::routes::{Dest, MessageId},
    ticket::Pending,
};

/// Messages that are remembered for each destination. A message is asked for again within seconds, while its shard is in
/// trouble: that many do not come in between.
const REMEMBERED: usize = 4_096;

/// A message and the part of it that went to a shard: to its sessions, or to one device of it.
pub(in crate::broker) type Name = (NodeId, MessageId, bool);

#[derive(Debug, Default)]
struct Handed {
    outcomes: BTreeMap<Name, Pending>,
    order: VecDeque<Name>,
}

/// See the module.
#[derive(Debug, Default)]
pub(in crate::broker) struct Recent(Mutex<BTreeMap<Dest, Handed>>);

impl Recent {
    /// What became of it, or becomes: `None` if it did not come by, or if it failed then.
    pub(in crate::broker) fn outcome(&self, dest: Dest, name: &Name) -> Option<Pending> {
        let shards = self.0.lock();
        let pending = shards.get(&dest)?.outcomes.get(name)?;
        let mut cx = Context::from_waker(Waker::noop());
        match pending.poll(&mut cx) {
            Poll::Ready(outcome) if !outcome.is_done() => None,
            Poll::Ready(_) | Poll::Pending => Some(pending.clone()),
        }
    }

    /// It came by, and this becomes of it.
    pub(in crate::broker) fn remember(&self, dest: Dest, name: Name, outcome: Pending) {
        let mut shards = self.0.lock();
        let shard = shards.entry(dest).or_default();
        if shard.outcomes.insert(name, outcome).is_none() {
            shard.order.push_back(name);
        }
        if shard.order.len() > REMEMBERED
            && let Some(oldest) = shard.order.pop_front()
        {
            shard.outcomes.remove(&oldest);
        }
    }

    /// The sessions are not here any more.
    pub(in crate::broker) fn forget(&self, dest: Dest) {
        self.0.lock().remove(&dest);
    }
}
