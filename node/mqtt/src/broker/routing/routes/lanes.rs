//! Ordered retry queues, without I/O or tasks.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;
use umbel_core::{
    ids::{NodeId, ShardId, Term},
    message::Message,
};
use umbel_storage::Boot;

use super::{LoadedShards, forward::NodeRecipients};
use crate::broker::{
    delivery::cost,
    peers::routes::{Deliver, MessageId, OwnTopicScope, Relay, RelayId},
    retry::RetryPolicy,
    ticket::{Completer, Outcome, Pending, Ticket},
};

/// Timeout for a node that may still have its connections. By then its clients have disconnected,
/// unless their keep-alive is long.
const NODE_TIMEOUT: Duration = Duration::from_mins(1);

/// Batch size for a node that has returned. Its clients must keep up, or their queues overflow.
const NODE_BATCH_BYTES: usize = 128 * 1024;

/// Limit per shard or node, together with `BYTES_MAX`. Beyond it, publishers get a retryable error
/// or the node is abandoned.
pub(super) const MESSAGES_MAX: usize = 10_000;
const BYTES_MAX: usize = 16 * 1024 * 1024;

/// Limit over all queues, for when many shards have no owner.
const ALL_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A message with its ID and retry policy.
#[derive(Clone, Debug)]
pub(in crate::broker) struct Envelope {
    pub(in crate::broker) id: MessageId,
    pub(in crate::broker) message: Arc<Message>,
    pub(in crate::broker) policy: RetryPolicy,
    /// The node that keeps a copy until the client has acknowledged it, if one does.
    pub(in crate::broker) lender: Option<NodeId>,
    /// Set if the topic is a configured device topic.
    pub(in crate::broker) relay: Option<Arc<Relay>>,
    /// Set if this node forwards the message as the device's owner.
    pub(in crate::broker) relay_id: Option<Arc<RelayId>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RetryTarget {
    /// The next owner of a shard.
    Owner(ShardId),
    /// One incarnation of a node. Its clean sessions do not survive a restart.
    Node(NodeId, Boot),
}

/// The recipients of a message within a shard or node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Recipients {
    /// The durable sessions of a shard, or the clean sessions of a node.
    pub(super) sessions: bool,
    /// The device the topic belongs to.
    pub(super) own: bool,
}

impl Recipients {
    pub(super) const SESSIONS: Self = Self {
        sessions: true,
        own: false,
    };
    pub(super) const OWN: Self = Self {
        sessions: false,
        own: true,
    };

    pub(super) const fn is_none(self) -> bool {
        !(self.sessions || self.own)
    }

    const fn without(self, other: Self) -> Self {
        Self {
            sessions: self.sessions && !other.sessions,
            own: self.own && !other.own,
        }
    }
}

impl std::ops::BitOrAssign for Recipients {
    fn bitor_assign(&mut self, other: Self) {
        self.sessions |= other.sessions;
        self.own |= other.own;
    }
}

impl Envelope {
    pub(super) fn deliver(&self, part: &NodeRecipients) -> Deliver {
        Deliver {
            id: self.id,
            message: Arc::clone(&self.message),
            clean: part.clean,
            shards: part.shards.clone(),
            own: match (&part.own, &self.relay, &self.relay_id) {
                (OwnTopicScope::Everywhere, Some(relay), _) => {
                    OwnTopicScope::Relay(Arc::clone(relay))
                },
                (OwnTopicScope::Here, _, Some(id)) => OwnTopicScope::Relayed(Arc::clone(id)),
                (own, ..) => own.clone(),
            },
            should_retry: self.policy.retries(),
        }
    }
}

#[derive(Debug)]
struct Waiting {
    letter: Envelope,
    pieces: Recipients,
    until: Instant,
    /// The waiters, each with the recipients that it waits for.
    settlers: Vec<(Recipients, Completer)>,
}

/// The outcome of one retry.
#[derive(Clone, Copy, Debug)]
pub(super) struct RetryOutcome {
    pub(super) count: u64,
    pub(super) pieces: Recipients,
    pub(super) outcome: Outcome,
}

#[derive(Debug, Default)]
struct RetryQueue {
    /// Keyed by message counter, which is the arrival order.
    waiting: BTreeMap<u64, Waiting>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct QueueMap {
    lanes: BTreeMap<RetryTarget, RetryQueue>,
    bytes: usize,
    /// Number of [`Reservation`]s by shard and destination.
    reserved: BTreeMap<ShardId, BTreeMap<Destination, usize>>,
}

/// The node that got a message, with its term unless it had already lost the shard.
type Destination = (NodeId, Option<Term>);

impl QueueMap {
    fn blocks(&self, shard: ShardId, term: Term) -> bool {
        self.lanes.contains_key(&RetryTarget::Owner(shard))
            || self
                .reserved
                .get(&shard)
                .is_some_and(|counts| counts.keys().any(|(_, sent_in)| *sent_in != Some(term)))
    }
}

/// Keeps the place of a deferred fan-out in a shard's retry queue. Such a fan-out can fail long
/// after the shard has moved.
pub(super) struct Reservation<'a> {
    queues: &'a RetryQueues,
    shard: ShardId,
    destination: Destination,
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        let mut all = self.queues.0.lock();
        let counts = all.reserved.entry(self.shard).or_default();
        counts.retain(|destination, count| {
            *count -= usize::from(*destination == self.destination);
            *count > 0
        });
        if counts.is_empty() {
            all.reserved.remove(&self.shard);
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct RetryQueues(Mutex<QueueMap>);

impl RetryQueues {
    /// Returns whether a message for the owner in `term` could overtake an earlier one, which is
    /// queued or still at a former owner.
    pub(super) fn blocks(&self, shard: ShardId, term: Term) -> bool {
        self.0.lock().blocks(shard, term)
    }

    /// Returns the local shards for which [`Self::blocks`] is true.
    pub(super) fn blocked_shards(&self, homes: &LoadedShards) -> BTreeSet<ShardId> {
        let all = self.0.lock();
        let queued = all.lanes.keys().filter_map(|target| match target {
            RetryTarget::Owner(shard) => Some(shard),
            RetryTarget::Node(..) => None,
        });
        queued
            .chain(all.reserved.keys())
            .copied()
            .filter(|shard| {
                homes
                    .get(shard)
                    .is_some_and(|term| all.blocks(*shard, *term))
            })
            .collect()
    }

    pub(super) fn reserve(
        &self,
        shard: ShardId,
        node: NodeId,
        term: Option<Term>,
    ) -> Reservation<'_> {
        let destination = (node, term);
        let mut all = self.0.lock();
        let counts = all.reserved.entry(shard).or_default();
        *counts.entry(destination).or_default() += 1;
        Reservation {
            queues: self,
            shard,
            destination,
        }
    }

    /// Returns the nodes that have a deferred fan-out for a shard.
    pub(super) fn reserving_nodes(&self, shard: ShardId) -> Vec<NodeId> {
        let all = self.0.lock();
        let counts = all.reserved.get(&shard).into_iter().flatten();
        counts.map(|((node, _), _)| *node).collect()
    }

    /// Returns whether messages are queued for a node.
    pub(super) fn has_for_node(&self, node: NodeId) -> bool {
        let all = self.0.lock();
        let lives = RetryTarget::Node(node, Boot(0))..=RetryTarget::Node(node, Boot(u64::MAX));
        all.lanes.range(lives).next().is_some()
    }

    /// Returns whether the oldest message has timed out.
    pub(super) fn is_overdue(&self, awaited: RetryTarget, now: Instant) -> bool {
        let all = self.0.lock();
        let waiting = all.lanes.get(&awaited);
        let first = waiting.and_then(|lane| lane.waiting.values().next());
        first.is_some_and(|first| first.until <= now)
    }

    /// Drops a queue and returns its messages.
    pub(super) fn give_up(&self, awaited: RetryTarget) -> Vec<(Envelope, Recipients)> {
        let mut all = self.0.lock();
        let lane = all.lanes.remove(&awaited).unwrap_or_default();
        all.bytes -= lane.bytes;
        let lost = lane.waiting.into_values();
        lost.map(|waiting| (waiting.letter, waiting.pieces))
            .collect()
    }

    /// Counts all queued messages.
    pub(super) fn len(&self) -> usize {
        let all = self.0.lock();
        all.lanes.values().map(|lane| lane.waiting.len()).sum()
    }

    /// Queues a message. Also returns true if the queue is new, so the caller must start its task.
    pub(super) fn add(
        &self,
        awaited: RetryTarget,
        pieces: Recipients,
        letter: &Envelope,
    ) -> (Pending, bool) {
        let mut all = self.0.lock();
        let QueueMap {
            lanes,
            bytes: total,
            ..
        } = &mut *all;
        let bytes = cost(&letter.message);
        // Messages that wait for minutes leave half of the space to wills and deltas.
        let is_lasting =
            letter.policy.outlasts_outage() && matches!(awaited, RetryTarget::Owner(_));
        let divisor = 1 + usize::from(is_lasting);
        let is_full = |lane: &RetryQueue| {
            lane.waiting.len() >= MESSAGES_MAX / divisor || lane.bytes + bytes > BYTES_MAX / divisor
        };
        let known = lanes.get(&awaited);
        let is_first = known.is_none();
        if known.is_some_and(is_full) || *total + bytes > ALL_BYTES_MAX / divisor {
            return (Pending::Ready(Outcome::Unavailable), false);
        }
        let within = match awaited {
            RetryTarget::Owner(_) => letter.policy.delivery_timeout(),
            RetryTarget::Node(..) => NODE_TIMEOUT,
        };
        let lane = lanes.entry(awaited).or_default();
        let waiting = lane.waiting.entry(letter.id.count).or_insert_with(|| {
            lane.bytes += bytes;
            *total += bytes;
            Waiting {
                letter: letter.clone(),
                pieces: Recipients::default(),
                until: Instant::now() + within,
                settlers: Vec::new(),
            }
        });
        waiting.pieces |= pieces;
        let (settler, ticket) = Ticket::pair();
        waiting.settlers.push((pieces, settler));
        (Pending::Waiting(ticket), is_first)
    }

    /// Returns the next batch without removing it.
    pub(super) fn peek_batch(
        &self,
        awaited: RetryTarget,
        at_once: usize,
    ) -> Vec<(Envelope, Recipients)> {
        let all = self.0.lock();
        let waiting = all.lanes.get(&awaited).into_iter();
        let waiting = waiting.flat_map(|lane| lane.waiting.values());
        let mut bytes = match awaited {
            RetryTarget::Owner(_) => usize::MAX,
            RetryTarget::Node(..) => NODE_BATCH_BYTES,
        };
        let fits = |waiting: &&Waiting| {
            let is_within = bytes > 0;
            bytes = bytes.saturating_sub(cost(&waiting.letter.message));
            is_within
        };
        waiting
            .take(at_once)
            .take_while(fits)
            .map(|waiting| (waiting.letter.clone(), waiting.pieces))
            .collect()
    }

    /// Applies retry outcomes. Undelivered messages stay until their timeout, and recipients added
    /// during the retry stay too. Returns false when the queue is empty.
    pub(super) fn settle(
        &self,
        awaited: RetryTarget,
        answers: &[RetryOutcome],
        now: Instant,
    ) -> bool {
        let mut done = Vec::new();
        let mut all = self.0.lock();
        let QueueMap {
            lanes,
            bytes: total,
            ..
        } = &mut *all;
        let Some(lane) = lanes.get_mut(&awaited) else {
            return false;
        };
        for answer in answers {
            let Some(waiting) = lane.waiting.get_mut(&answer.count) else {
                continue;
            };
            let goes_on = waiting.until > now || matches!(awaited, RetryTarget::Node(..));
            if answer.outcome == Outcome::Unavailable && goes_on {
                continue;
            }
            waiting.pieces = waiting.pieces.without(answer.pieces);
            let is_open =
                |(pieces, _): &mut (Recipients, Completer)| pieces.without(answer.pieces).is_none();
            let settled = waiting.settlers.extract_if(.., is_open);
            done.extend(settled.map(|(_, settler)| (settler, answer.outcome)));
            if waiting.pieces.is_none() {
                let bytes = cost(&waiting.letter.message);
                lane.bytes -= bytes;
                *total -= bytes;
                lane.waiting.remove(&answer.count);
            }
        }
        // Wills can fill every batch for a minute. The messages behind them still fail in time.
        if let (RetryTarget::Owner(_), Some(last)) = (awaited, answers.last())
            && last.outcome == Outcome::Unavailable
        {
            for (_, expired) in lane
                .waiting
                .extract_if(last.count + 1.., |_, waiting| waiting.until <= now)
            {
                let bytes = cost(&expired.letter.message);
                lane.bytes -= bytes;
                *total -= bytes;
                let settlers = expired.settlers.into_iter();
                done.extend(settlers.map(|(_, settler)| (settler, Outcome::Unavailable)));
            }
        }
        let goes_on = !lane.waiting.is_empty();
        if !goes_on {
            lanes.remove(&awaited);
        }
        drop(all);
        for (settler, outcome) in done {
            settler.complete(outcome);
        }
        goes_on
    }
}

#[cfg(test)]
mod tests;
