//! Deduplicates messages that other nodes forward more than once.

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

/// Message IDs kept per destination. Retries arrive within seconds, and a failing shard gets fewer
/// messages than this in between.
const ENTRIES_PER_DEST_MAX: usize = 4_096;

/// Sender, message ID, and whether the delivery is for the topic's own device rather than the
/// shard's sessions.
pub(in crate::broker) type DedupKey = (NodeId, MessageId, bool);

#[derive(Debug, Default)]
struct DedupWindow {
    outcomes: BTreeMap<DedupKey, Pending>,
    order: VecDeque<DedupKey>,
}

#[derive(Debug, Default)]
pub(in crate::broker) struct RecentDeliveries(Mutex<BTreeMap<Dest, DedupWindow>>);

impl RecentDeliveries {
    /// Returns the outcome of an earlier delivery, or `None` if there was none or it failed.
    pub(in crate::broker) fn outcome(&self, dest: Dest, name: &DedupKey) -> Option<Pending> {
        let shards = self.0.lock();
        let pending = shards.get(&dest)?.outcomes.get(name)?;
        let mut cx = Context::from_waker(Waker::noop());
        match pending.poll(&mut cx) {
            Poll::Ready(outcome) if !outcome.is_done() => None,
            Poll::Ready(_) | Poll::Pending => Some(pending.clone()),
        }
    }

    /// Records the outcome of a delivery.
    pub(in crate::broker) fn remember(&self, dest: Dest, name: DedupKey, outcome: Pending) {
        let mut shards = self.0.lock();
        let shard = shards.entry(dest).or_default();
        if shard.outcomes.insert(name, outcome).is_none() {
            shard.order.push_back(name);
        }
        if shard.order.len() > ENTRIES_PER_DEST_MAX
            && let Some(oldest) = shard.order.pop_front()
        {
            shard.outcomes.remove(&oldest);
        }
    }

    /// Drops the entries of a destination that left this node.
    pub(in crate::broker) fn forget(&self, dest: Dest) {
        self.0.lock().remove(&dest);
    }
}
