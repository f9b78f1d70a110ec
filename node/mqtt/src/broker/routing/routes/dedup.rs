//! Deduplicates messages that other nodes forward more than once.

use std::{
    collections::{BTreeMap, VecDeque},
    task::{Context, Poll, Waker},
};

use parking_lot::Mutex;
use umbel_core::ids::NodeId;

use super::lanes::MESSAGES_MAX;
use crate::broker::{
    metrics::{self, DuplicateCause},
    peers::routes::{Dest, MessageId},
    ticket::{Outcome, Pending},
};

/// Message IDs kept per shard. Senders share them fairly, so that the traffic of other nodes does
/// not evict the last IDs of a node whose link is down.
const ENTRIES_PER_DEST_MAX: usize = 4_096;
/// IDs kept per sender for this node's clean sessions. Covers the sender's whole retry queue, in which
/// a message has up to two keys.
const ENTRIES_PER_SENDER_MAX: usize = 2 * MESSAGES_MAX;

/// Sender, message ID, and whether the delivery is for the topic's own device rather than the
/// shard's sessions.
pub(in crate::broker) type DedupKey = (NodeId, MessageId, bool);

#[derive(Debug, Default)]
struct DedupWindow {
    outcomes: BTreeMap<DedupKey, Pending>,
    keys_by_sender: BTreeMap<NodeId, VecDeque<DedupKey>>,
    /// The newest evicted ID of each sender.
    newest_evicted: BTreeMap<NodeId, MessageId>,
}

impl DedupWindow {
    fn may_have_evicted(&self, (sender, id, _): &DedupKey) -> bool {
        self.newest_evicted
            .get(sender)
            .is_some_and(|newest| id <= newest)
    }
}

#[derive(Debug, Default)]
pub(in crate::broker) struct RecentDeliveries<const MAX: usize = ENTRIES_PER_DEST_MAX>(
    Mutex<BTreeMap<Dest, DedupWindow>>,
);

/// The messages that owners have forwarded to this gateway. Each shard has its own window, so that the
/// traffic of other shards evicts nothing during a failover.
pub(super) type RecentRelays = RecentDeliveries<1_024>;

impl<const MAX: usize> RecentDeliveries<MAX> {
    /// Returns the outcome of an earlier delivery, or `None` if there was none or it failed.
    pub(in crate::broker) fn outcome(&self, dest: Dest, key: &DedupKey) -> Option<Pending> {
        let windows = self.0.lock();
        let pending = windows.get(&dest)?.outcomes.get(key)?;
        let mut cx = Context::from_waker(Waker::noop());
        match pending.poll(&mut cx) {
            Poll::Ready(outcome) if !outcome.is_done() => None,
            Poll::Ready(_) | Poll::Pending => Some(pending.clone()),
        }
    }

    /// Returns whether a delivery was attempted, whatever its outcome.
    pub(super) fn contains(&self, dest: Dest, key: &DedupKey) -> bool {
        self.0
            .lock()
            .get(&dest)
            .is_some_and(|window| window.outcomes.contains_key(key))
    }

    /// Records a failed first attempt, unless a retry has already begun.
    pub(super) fn remember_failure(&self, dest: Dest, key: DedupKey) {
        if !self.contains(dest, &key) {
            self.remember(dest, key, Pending::Ready(Outcome::Unavailable));
        }
    }

    /// Records the outcome of a delivery. Returns whether it is the first.
    pub(in crate::broker) fn remember(&self, dest: Dest, key: DedupKey, outcome: Pending) -> bool {
        let mut windows = self.0.lock();
        let window = windows.entry(dest).or_default();
        let is_first = window.outcomes.insert(key, outcome).is_none();
        if is_first {
            window
                .keys_by_sender
                .entry(key.0)
                .or_default()
                .push_back(key);
            metrics::possible_duplicates(
                DuplicateCause::WindowExceeded,
                window.may_have_evicted(&key).into(),
            );
        }

        let overfull_keys = match dest {
            Dest::Node(_) => window
                .keys_by_sender
                .get_mut(&key.0)
                .filter(|keys| keys.len() > ENTRIES_PER_SENDER_MAX),
            Dest::Shard(_) if window.outcomes.len() > MAX => window
                .keys_by_sender
                .values_mut()
                .max_by_key(|keys| keys.len()),
            Dest::Shard(_) => None,
        };
        if let Some(oldest @ (sender, id, _)) = overfull_keys.and_then(VecDeque::pop_front) {
            window.outcomes.remove(&oldest);
            let newest = window.newest_evicted.entry(sender).or_insert(id);
            *newest = id.max(*newest);
        }
        is_first
    }

    /// Drops the entries of a destination that left this node.
    pub(in crate::broker) fn forget(&self, dest: Dest) {
        self.0.lock().remove(&dest);
    }
}

#[cfg(test)]
mod tests {
    use umbel_core::ids::ShardId;
    use umbel_storage::Boot;

    use super::*;

    fn key(node: u64, count: u64) -> DedupKey {
        (
            NodeId(node),
            MessageId {
                boot: Boot(1),
                count,
            },
            false,
        )
    }

    #[test]
    fn a_gateway_recognizes_the_whole_retry_queue_of_each_sender() {
        let recent: RecentDeliveries = RecentDeliveries::default();
        for is_first in [true, false] {
            for count in 0..3 * MESSAGES_MAX as u64 {
                let outcome = Pending::Ready(Outcome::Done);
                assert_eq!(
                    recent.remember(Dest::Node(NodeId(3)), key(count % 3, count), outcome),
                    is_first
                );
            }
        }
    }

    #[test]
    fn a_busy_sender_does_not_evict_the_ids_of_a_silent_one() {
        let recent: RecentDeliveries = RecentDeliveries::default();
        let dest = Dest::Shard(ShardId(3));
        recent.remember(dest, key(1, 0), Pending::Ready(Outcome::Done));
        for count in 0..5_000 {
            recent.remember(dest, key(2, count), Pending::Ready(Outcome::Done));
        }
        assert!(recent.contains(dest, &key(1, 0)) && !recent.contains(dest, &key(2, 0)));

        let windows = recent.0.lock();
        let evicted =
            [key(1, 0), key(2, 0), key(2, 5_000)].map(|id| windows[&dest].may_have_evicted(&id));
        assert_eq!(evicted, [false, true, false]);
    }
}
