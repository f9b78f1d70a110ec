//! Records which consumer holds which message, and chooses the consumer of the next one.
//!
//! This is a pure state machine. It knows only the messages that were leased or reported since the
//! queue was loaded, so its size does not depend on the backlog.

use std::collections::{BTreeMap, BTreeSet};

use umbel_core::ids::{NodeId, ShardId};

use crate::broker::{
    metrics::DropReason,
    peers::groups::{DeadLetterReason, MemberCounts, ReturnReason},
};

/// The step of a consumer with one member in the weighted round robin.
const STRIDE: u64 = 1 << 16;

/// The reason why a message leaves the backlog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Acknowledged,
    Dropped(DropReason),
    DeadLetter(DeadLetterReason),
}

#[derive(Debug, Default)]
struct Entry {
    holder: Option<NodeId>,
    failure_count: u32,
    /// A member may have had the message.
    was_delivered: bool,
    /// The consumers whose members cannot receive the message.
    refusals: BTreeMap<NodeId, DropReason>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Binding {
    pub(super) shard: ShardId,
    pub(super) is_committed: bool,
}

#[derive(Debug, Default)]
struct Consumer {
    credit: usize,
    members: MemberCounts,
    held: BTreeSet<u64>,
    /// Returned messages that the consumer has not refused. Another consumer may have taken some.
    candidates: BTreeSet<u64>,
    /// The consumer with the lowest turn is next.
    turn: u64,
}

#[derive(Debug, Default)]
pub(super) struct Leases {
    entries: BTreeMap<u64, Entry>,
    /// The entries without a holder.
    returned: BTreeSet<u64>,
    /// Messages that wait for the deletion of their rows.
    pub(super) finished: BTreeMap<u64, Fate>,
    pub(super) bindings: BTreeMap<u64, Binding>,
    consumers: BTreeMap<NodeId, Consumer>,
    current_turn: u64,
    /// The messages below this sequence number were stored by an earlier owner, which may have delivered them.
    first_own_sequence: u64,
}

impl Leases {
    pub(super) fn recovered(stored: &BTreeMap<u64, ShardId>, next_sequence: u64) -> Self {
        let bindings = stored.iter().map(|(sequence, shard)| {
            let binding = Binding {
                shard: *shard,
                is_committed: true,
            };
            (*sequence, binding)
        });
        Self {
            entries: stored
                .keys()
                .map(|sequence| (*sequence, Entry::default()))
                .collect(),
            bindings: bindings.collect(),
            first_own_sequence: next_sequence,
            ..Self::default()
        }
    }

    /// Starts a consumer over with the messages that it really holds, and forgets its refusals.
    pub(super) fn resync(&mut self, node: NodeId, held: impl IntoIterator<Item = u64>) {
        self.remove_consumer(node);
        let consumer = Consumer {
            candidates: self.returned.clone(),
            ..Consumer::default()
        };
        self.consumers.insert(node, consumer);

        for sequence in held {
            if self.holder(sequence).is_none() && !self.finished.contains_key(&sequence) {
                self.lease(node, sequence);
            }
        }
    }

    /// Returns the consumer's messages to the queue.
    pub(super) fn remove_consumer(&mut self, node: NodeId) {
        let Some(consumer) = self.consumers.remove(&node) else {
            return;
        };
        for sequence in consumer.held {
            self.release(sequence, true);
        }
        for entry in self.entries.values_mut() {
            entry.refusals.remove(&node);
        }
    }

    pub(super) fn set_demand(&mut self, node: NodeId, credit: usize, members: MemberCounts) {
        if let Some(consumer) = self.consumers.get_mut(&node) {
            consumer.credit = credit;
            consumer.members = members;
            // A consumer that had no room does not catch up.
            consumer.turn = consumer.turn.max(self.current_turn);
        }
    }

    /// Returns the next consumer with credit that satisfies `is_eligible`. Each member gets the same share.
    pub(super) fn next_consumer(&self, is_eligible: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let consumers = self.consumers.iter();
        let ready = consumers.filter(|(node, consumer)| consumer.credit > 0 && is_eligible(**node));
        let (node, _) = ready.min_by_key(|(_, consumer)| consumer.turn)?;
        Some(*node)
    }

    /// Takes the oldest returned message that the consumer may get.
    pub(super) fn take_candidate(&mut self, node: NodeId) -> Option<u64> {
        let candidates = &mut self.consumers.get_mut(&node)?.candidates;
        std::iter::from_fn(|| candidates.pop_first()).find(|sequence| {
            self.returned.contains(sequence) && !self.bindings.contains_key(sequence)
        })
    }

    pub(super) fn lease(&mut self, node: NodeId, sequence: u64) {
        let Some(consumer) = self.consumers.get_mut(&node) else {
            return;
        };
        consumer.held.insert(sequence);
        self.entries.entry(sequence).or_default().holder = Some(node);
        self.returned.remove(&sequence);
    }

    /// Counts a lease against the consumer's credit and turn.
    pub(super) fn charge(&mut self, node: NodeId) {
        if let Some(consumer) = self.consumers.get_mut(&node) {
            consumer.credit = consumer.credit.saturating_sub(1);
            self.current_turn = consumer.turn;
            consumer.turn += STRIDE / consumer.members.connected.max(1) as u64;
        }
    }

    /// Takes a message back from its holder. Returns its number of failed deliveries, or `None` if
    /// `node` does not hold it.
    pub(super) fn take_back(
        &mut self,
        node: NodeId,
        sequence: u64,
        reason: ReturnReason,
    ) -> Option<u32> {
        self.consumers.get_mut(&node)?.held.take(&sequence)?;
        let entry = self.entries.get_mut(&sequence)?;
        match reason {
            ReturnReason::Unused | ReturnReason::Unacknowledged => {},
            ReturnReason::Failed => entry.failure_count += 1,
            ReturnReason::Denied => drop(entry.refusals.insert(node, DropReason::NotAuthorized)),
            ReturnReason::TooLarge => drop(entry.refusals.insert(node, DropReason::TooLarge)),
            ReturnReason::Bind(shard) => {
                self.bindings.entry(sequence).or_insert(Binding {
                    shard,
                    is_committed: false,
                });
            },
            ReturnReason::Unbind => drop(self.bindings.remove(&sequence)),
        }

        let failure_count = entry.failure_count;
        self.release(sequence, reason.follows_delivery());
        Some(failure_count)
    }

    fn release(&mut self, sequence: u64, was_delivered: bool) {
        let Some(entry) = self.entries.get_mut(&sequence) else {
            return;
        };
        entry.holder = None;
        entry.was_delivered |= was_delivered;
        self.returned.insert(sequence);
        for (node, consumer) in &mut self.consumers {
            if !entry.refusals.contains_key(node) {
                consumer.candidates.insert(sequence);
            }
        }
    }

    /// Schedules the deletion of a message. The first fate counts.
    pub(super) fn finish(&mut self, sequence: u64, fate: Fate) {
        self.remove_entry(sequence);
        self.finished.entry(sequence).or_insert(fate);
    }

    /// Forgets a message whose row is gone.
    pub(super) fn forget(&mut self, sequence: u64) {
        self.remove_entry(sequence);
        self.finished.remove(&sequence);
        self.bindings.remove(&sequence);
    }

    fn remove_entry(&mut self, sequence: u64) {
        let Some(entry) = self.entries.remove(&sequence) else {
            return;
        };
        self.returned.remove(&sequence);
        if let Some(consumer) = entry.holder.and_then(|node| self.consumers.get_mut(&node)) {
            consumer.held.remove(&sequence);
        }
        for consumer in self.consumers.values_mut() {
            consumer.candidates.remove(&sequence);
        }
    }

    /// Returns the messages whose binding is committed, and which no consumer holds.
    pub(super) fn bound_messages(&self) -> Vec<(u64, ShardId)> {
        let bindings = self.bindings.iter().filter(|(sequence, binding)| {
            let entry = self.entries.get(sequence);
            binding.is_committed && entry.is_some_and(|entry| entry.holder.is_none())
        });
        bindings
            .map(|(sequence, binding)| (*sequence, binding.shard))
            .collect()
    }

    /// Returns the messages that every consumer with connected members has refused, oldest first.
    pub(super) fn refused_messages(&self) -> Vec<(u64, DropReason)> {
        let refused = self.returned.iter().filter_map(|sequence| {
            let refusals = &self.entries.get(sequence)?.refusals;
            let reason = *refusals.values().next()?;
            let has_refused = |(node, consumer): (&NodeId, &Consumer)| {
                consumer.members.connected == 0 || refusals.contains_key(node)
            };
            let is_refused = self.consumers.iter().all(has_refused);
            is_refused.then_some((*sequence, reason))
        });
        refused.collect()
    }

    pub(super) fn members(&self, node: NodeId) -> Option<MemberCounts> {
        self.consumers.get(&node).map(|consumer| consumer.members)
    }

    pub(super) fn holder(&self, sequence: u64) -> Option<NodeId> {
        self.entries.get(&sequence)?.holder
    }

    pub(super) fn is_redelivery(&self, sequence: u64) -> bool {
        let entry = self.entries.get(&sequence);
        sequence < self.first_own_sequence || entry.is_some_and(|entry| entry.was_delivered)
    }

    pub(super) fn is_known(&self, sequence: u64) -> bool {
        self.entries.contains_key(&sequence) || self.finished.contains_key(&sequence)
    }

    pub(super) fn held_count(&self, node: NodeId) -> usize {
        let consumer = self.consumers.get(&node);
        consumer.map_or(0, |consumer| consumer.held.len())
    }

    pub(super) fn inflight_count(&self) -> usize {
        let consumers = self.consumers.values();
        consumers.map(|consumer| consumer.held.len()).sum()
    }

    pub(super) fn returned_count(&self) -> usize {
        self.returned.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);

    fn with_members(counts: [usize; 2]) -> Leases {
        let mut leases = Leases::default();
        for (node, connected) in [A, B].into_iter().zip(counts) {
            let members = MemberCounts {
                connected,
                offline: 0,
            };
            leases.resync(node, []);
            leases.set_demand(node, 100, members);
        }
        leases
    }

    #[test]
    fn each_member_gets_the_same_share() {
        let mut leases = with_members([3, 1]);
        for sequence in 0..40 {
            let node = leases.next_consumer(|_| true).unwrap();
            leases.lease(node, sequence);
            leases.charge(node);
        }
        assert_eq!([A, B].map(|node| leases.held_count(node)), [30, 10]);
    }

    #[test]
    fn a_resync_returns_the_messages_of_a_lost_response() {
        let mut leases = with_members([1, 1]);
        for sequence in 1..=3 {
            leases.lease(A, sequence);
        }
        leases.resync(A, [2]);
        let returned = [(); 3].map(|()| leases.take_candidate(B));
        assert_eq!(returned, [Some(1), Some(3), None]);
    }

    #[test]
    fn a_refused_message_returns_to_a_consumer_only_after_its_resync() {
        let mut leases = with_members([1, 1]);
        leases.lease(A, 1);
        leases.take_back(A, 1, ReturnReason::Denied);
        assert_eq!(leases.take_candidate(A), None);
        assert_eq!(leases.refused_messages(), []);

        assert_eq!(leases.take_candidate(B), Some(1));
        leases.lease(B, 1);
        leases.take_back(B, 1, ReturnReason::Denied);
        assert_eq!([A, B].map(|node| leases.take_candidate(node)), [None; 2]);
        assert_eq!(leases.refused_messages(), [(1, DropReason::NotAuthorized)]);

        leases.resync(A, []);
        assert_eq!(leases.take_candidate(A), Some(1));
    }

    #[test]
    fn a_bound_message_is_no_candidate_even_after_its_holder_fails() {
        let mut leases = Leases::recovered(&BTreeMap::from([(1, ShardId(4))]), 2);
        leases.resync(A, [1]);
        leases.resync(B, []);
        assert_eq!(leases.bound_messages(), []);

        leases.remove_consumer(A);
        assert_eq!(leases.take_candidate(B), None);
        assert_eq!(leases.bound_messages(), [(1, ShardId(4))]);
    }
}
