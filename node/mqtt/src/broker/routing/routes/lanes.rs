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

use super::{LoadedShards, forward::NodeRecipients, will_order::ConnectionId};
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
    pub(in crate::broker) retry_policy: RetryPolicy,
    /// The node that keeps a copy until the client has acknowledged it, if one does.
    pub(in crate::broker) backup_node: Option<NodeId>,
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
    pub(super) includes_sessions: bool,
    /// The device the topic belongs to.
    pub(super) includes_device: bool,
}

impl Recipients {
    pub(super) const SESSIONS: Self = Self {
        includes_sessions: true,
        includes_device: false,
    };
    pub(super) const OWN: Self = Self {
        includes_sessions: false,
        includes_device: true,
    };

    pub(super) const fn is_none(self) -> bool {
        !(self.includes_sessions || self.includes_device)
    }

    const fn without(self, other: Self) -> Self {
        Self {
            includes_sessions: self.includes_sessions && !other.includes_sessions,
            includes_device: self.includes_device && !other.includes_device,
        }
    }
}

impl std::ops::BitOrAssign for Recipients {
    fn bitor_assign(&mut self, other: Self) {
        self.includes_sessions |= other.includes_sessions;
        self.includes_device |= other.includes_device;
    }
}

impl Envelope {
    fn connection(&self) -> Option<ConnectionId> {
        Some((
            self.message.publisher.clone()?,
            self.message.publisher_epoch()?,
        ))
    }

    pub(super) fn deliver(&self, recipients: &NodeRecipients) -> Deliver {
        Deliver {
            id: self.id,
            message: Arc::clone(&self.message),
            has_clean_sessions: recipients.has_clean_sessions,
            shards: recipients.shards.clone(),
            own_topic: match (&recipients.own_topic, &self.relay, &self.relay_id) {
                (OwnTopicScope::Everywhere, Some(relay), _) => {
                    OwnTopicScope::Relay(Arc::clone(relay))
                },
                (OwnTopicScope::Here, _, Some(id)) => OwnTopicScope::Relayed(Arc::clone(id)),
                (scope, ..) => scope.clone(),
            },
            should_retry: self.retry_policy.retries(),
        }
    }
}

#[derive(Debug)]
struct Waiting {
    envelope: Envelope,
    recipients: Recipients,
    deadline: Instant,
    /// The waiters, each with the recipients that it waits for.
    completers: Vec<(Recipients, Completer)>,
}

/// The outcome of one retry.
#[derive(Clone, Copy, Debug)]
pub(super) struct RetryOutcome {
    pub(super) message_number: u64,
    pub(super) recipients: Recipients,
    pub(super) outcome: Outcome,
}

#[derive(Debug, Default)]
struct RetryQueue {
    /// Keyed by message counter, which is the arrival order.
    waiting: BTreeMap<u64, Waiting>,
    /// Number of messages per connection. Only for a node, because publishers do not wait for it.
    publishers: BTreeMap<ConnectionId, usize>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct QueueMap {
    queues: BTreeMap<RetryTarget, RetryQueue>,
    bytes: usize,
    /// Number of [`Reservation`]s by shard and destination.
    reserved: BTreeMap<ShardId, BTreeMap<Destination, usize>>,
}

/// The node that got a message, with its term unless it had already lost the shard.
type Destination = (NodeId, Option<Term>);

impl QueueMap {
    fn blocks(&self, shard: ShardId, term: Term) -> bool {
        self.queues.contains_key(&RetryTarget::Owner(shard))
            || self
                .reserved
                .get(&shard)
                .is_some_and(|counts| counts.keys().any(|(_, sent_term)| *sent_term != Some(term)))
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
        let mut map = self.queues.0.lock();
        let counts = map.reserved.entry(self.shard).or_default();
        counts.retain(|destination, count| {
            *count -= usize::from(*destination == self.destination);
            *count > 0
        });
        if counts.is_empty() {
            map.reserved.remove(&self.shard);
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
    pub(super) fn blocked_shards(&self, loaded_shards: &LoadedShards) -> BTreeSet<ShardId> {
        let map = self.0.lock();
        let queued = map.queues.keys().filter_map(|target| match target {
            RetryTarget::Owner(shard) => Some(shard),
            RetryTarget::Node(..) => None,
        });
        queued
            .chain(map.reserved.keys())
            .copied()
            .filter(|shard| {
                loaded_shards
                    .get(shard)
                    .is_some_and(|term| map.blocks(*shard, *term))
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
        let mut map = self.0.lock();
        let counts = map.reserved.entry(shard).or_default();
        *counts.entry(destination).or_default() += 1;
        Reservation {
            queues: self,
            shard,
            destination,
        }
    }

    /// Returns the nodes that have a deferred fan-out for a shard.
    pub(super) fn reserving_nodes(&self, shard: ShardId) -> Vec<NodeId> {
        let map = self.0.lock();
        let counts = map.reserved.get(&shard).into_iter().flatten();
        counts.map(|((node, _), _)| *node).collect()
    }

    /// Returns whether messages are queued for a node.
    pub(super) fn has_for_node(&self, node: NodeId) -> bool {
        let map = self.0.lock();
        let incarnations =
            RetryTarget::Node(node, Boot(0))..=RetryTarget::Node(node, Boot(u64::MAX));
        map.queues.range(incarnations).next().is_some()
    }

    /// Returns whether messages of a connection are queued for any node.
    pub(super) fn has_from(&self, id: &ConnectionId) -> bool {
        let map = self.0.lock();
        let mut node_queues = map.queues.range(RetryTarget::Node(NodeId(0), Boot(0))..);
        node_queues.any(|(_, queue)| queue.publishers.contains_key(id))
    }

    /// Returns whether the oldest message has timed out.
    pub(super) fn is_overdue(&self, target: RetryTarget, now: Instant) -> bool {
        let map = self.0.lock();
        let waiting = map.queues.get(&target);
        let first = waiting.and_then(|queue| queue.waiting.values().next());
        first.is_some_and(|first| first.deadline <= now)
    }

    /// Drops a queue and returns its messages.
    pub(super) fn remove_queue(&self, target: RetryTarget) -> Vec<(Envelope, Recipients)> {
        let mut map = self.0.lock();
        let queue = map.queues.remove(&target).unwrap_or_default();
        map.bytes -= queue.bytes;
        let lost = queue.waiting.into_values();
        lost.map(|waiting| (waiting.envelope, waiting.recipients))
            .collect()
    }

    /// Counts all queued messages.
    pub(super) fn len(&self) -> usize {
        let map = self.0.lock();
        map.queues.values().map(|queue| queue.waiting.len()).sum()
    }

    /// Queues a message. Also returns true if the queue is new, so the caller must start its task.
    pub(super) fn add(
        &self,
        target: RetryTarget,
        recipients: Recipients,
        envelope: &Envelope,
    ) -> (Pending, bool) {
        let mut map = self.0.lock();
        let QueueMap {
            queues,
            bytes: total_bytes,
            ..
        } = &mut *map;

        let bytes = cost(&envelope.message);
        // Messages that wait for minutes leave half of the space to wills and deltas.
        let is_long_lived =
            envelope.retry_policy.outlasts_outage() && matches!(target, RetryTarget::Owner(_));
        let divisor = 1 + usize::from(is_long_lived);
        let is_full = |queue: &RetryQueue| {
            queue.waiting.len() >= MESSAGES_MAX / divisor
                || queue.bytes + bytes > BYTES_MAX / divisor
        };
        let existing = queues.get(&target);
        let is_new_queue = existing.is_none();
        if existing.is_some_and(is_full) || *total_bytes + bytes > ALL_BYTES_MAX / divisor {
            return (Pending::Ready(Outcome::Unavailable), false);
        }

        let timeout = match target {
            RetryTarget::Owner(_) => envelope.retry_policy.delivery_timeout(),
            RetryTarget::Node(..) => NODE_TIMEOUT,
        };
        let queue = queues.entry(target).or_default();
        let waiting = queue.waiting.entry(envelope.id.count).or_insert_with(|| {
            queue.bytes += bytes;
            *total_bytes += bytes;
            if matches!(target, RetryTarget::Node(..))
                && let Some(id) = envelope.connection()
            {
                *queue.publishers.entry(id).or_default() += 1;
            }
            Waiting {
                envelope: envelope.clone(),
                recipients: Recipients::default(),
                deadline: Instant::now() + timeout,
                completers: Vec::new(),
            }
        });
        waiting.recipients |= recipients;

        let (completer, ticket) = Ticket::pair();
        waiting.completers.push((recipients, completer));
        (Pending::Waiting(ticket), is_new_queue)
    }

    /// Returns the next batch without removing it.
    pub(super) fn peek_batch(
        &self,
        target: RetryTarget,
        limit: usize,
    ) -> Vec<(Envelope, Recipients)> {
        let map = self.0.lock();
        let waiting = map.queues.get(&target).into_iter();
        let waiting = waiting.flat_map(|queue| queue.waiting.values());

        let mut remaining_bytes = match target {
            RetryTarget::Owner(_) => usize::MAX,
            RetryTarget::Node(..) => NODE_BATCH_BYTES,
        };
        let fits_in_batch = |waiting: &&Waiting| {
            let has_space = remaining_bytes > 0;
            remaining_bytes = remaining_bytes.saturating_sub(cost(&waiting.envelope.message));
            has_space
        };
        waiting
            .take(limit)
            .take_while(fits_in_batch)
            .map(|waiting| (waiting.envelope.clone(), waiting.recipients))
            .collect()
    }

    /// Applies retry outcomes. Undelivered messages stay until their timeout, and recipients added
    /// during the retry stay too. Returns false when the queue is empty.
    pub(super) fn settle(
        &self,
        target: RetryTarget,
        results: &[RetryOutcome],
        now: Instant,
    ) -> bool {
        let mut completed = Vec::new();
        let mut map = self.0.lock();
        let QueueMap {
            queues,
            bytes: total_bytes,
            ..
        } = &mut *map;
        let Some(queue) = queues.get_mut(&target) else {
            return false;
        };

        for result in results {
            let Some(waiting) = queue.waiting.get_mut(&result.message_number) else {
                continue;
            };
            let keeps_retrying = waiting.deadline > now || matches!(target, RetryTarget::Node(..));
            if result.outcome == Outcome::Unavailable && keeps_retrying {
                continue;
            }

            waiting.recipients = waiting.recipients.without(result.recipients);
            let is_covered = |(recipients, _): &mut (Recipients, Completer)| {
                recipients.without(result.recipients).is_none()
            };
            let settled = waiting.completers.extract_if(.., is_covered);
            completed.extend(settled.map(|(_, completer)| (completer, result.outcome)));
            if waiting.recipients.is_none() {
                let bytes = cost(&waiting.envelope.message);
                queue.bytes -= bytes;
                *total_bytes -= bytes;
                if let Some(id) = waiting.envelope.connection()
                    && let Some(count @ 2..) = queue.publishers.remove(&id)
                {
                    queue.publishers.insert(id, count - 1);
                }
                queue.waiting.remove(&result.message_number);
            }
        }

        // Wills can fill every batch for a minute. The messages behind them still fail in time.
        if let (RetryTarget::Owner(_), Some(last)) = (target, results.last())
            && last.outcome == Outcome::Unavailable
        {
            for (_, expired) in queue
                .waiting
                .extract_if(last.message_number + 1.., |_, waiting| {
                    waiting.deadline <= now
                })
            {
                let bytes = cost(&expired.envelope.message);
                queue.bytes -= bytes;
                *total_bytes -= bytes;
                let completers = expired.completers.into_iter();
                completed
                    .extend(completers.map(|(_, completer)| (completer, Outcome::Unavailable)));
            }
        }

        let keeps_retrying = !queue.waiting.is_empty();
        if !keeps_retrying {
            queues.remove(&target);
        }
        drop(map);

        for (completer, outcome) in completed {
            completer.complete(outcome);
        }
        keeps_retrying
    }
}

#[cfg(test)]
mod tests;
