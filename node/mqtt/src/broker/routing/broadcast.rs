//! Fan-out to local sessions. A large one, a *broadcast*, runs in slices that await their commit.
//!
//! Later messages of the same publisher or on the same topic wait for a broadcast, which keeps
//! their order. Other messages do not wait.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::{sync::Semaphore, task::yield_now};
use umbel_core::{
    ids::{ClientId, ShardId},
    message::{Message, Qos},
    quota::TRUSTED_PUBLISHER,
    supervision::critical,
};

use super::{Routing, router::Receiver};
use crate::broker::{
    delivery::cost,
    metrics::{self, DropReason},
    receipts::Origin,
    retry::RetryPolicy,
    ticket::{Completer, Outcome, Pending, Ticket},
};

/// A fan-out to more sessions is a broadcast.
const INLINE_RECEIVERS_MAX: usize = 16_384;
/// A fan-out that stores more bytes is a broadcast.
const INLINE_BYTES_MAX: usize = 4 << 20;
const SLICE_RECEIVERS: usize = 512;
const SLICE_BYTES: usize = 512 << 10;
/// Shards that one broadcast writes to at a time.
const SHARDS_AT_ONCE: usize = 8;
/// Uncommitted slices of all broadcasts.
const SLICES_MAX: usize = 32;
/// Memory of deferred fan-outs above which their local publishers are paused.
const PAUSE_BYTES: usize = 16 << 20;
/// Memory of deferred fan-outs above which further ones are rejected.
const DEFERRED_BYTES_MAX: usize = 128 << 20;
/// Accounted size of a deferred fan-out's task and tickets.
const TASK_BYTES: usize = 2_048;
/// Publisher names that unrelated callers share. Their messages are ordered only by topic.
const SHARED_PUBLISHERS: [&str; 3] = ["$http", TRUSTED_PUBLISHER, "$rule"];

/// The outcomes of a fan-out.
pub(super) struct Enqueued {
    /// The commits for durable sessions. A shard may appear more than once.
    pub(super) commits: Vec<(ShardId, Pending)>,
    /// Completes when the message was offered to every session.
    pub(super) queued: Pending,
}

impl Enqueued {
    pub(super) fn into_pending(self) -> Pending {
        self.commits
            .into_iter()
            .fold(self.queued, |combined, (_, commit)| combined.and(commit))
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum OrderKey {
    Publisher(ClientId),
    Topic(String),
}

impl OrderKey {
    fn of(message: &Message) -> impl Iterator<Item = Self> {
        message
            .publisher
            .clone()
            .filter(|publisher| !SHARED_PUBLISHERS.contains(&publisher.as_str()))
            .map(Self::Publisher)
            .into_iter()
            .chain([Self::Topic(message.topic.clone())])
    }
}

/// The deferred fan-outs: broadcasts, and the messages that wait for them.
pub(crate) struct Broadcasts {
    /// The last deferred fan-out of each key.
    last_fan_outs: Mutex<BTreeMap<OrderKey, Pending>>,
    deferred_bytes: AtomicUsize,
    slice_permits: Semaphore,
}

impl Default for Broadcasts {
    fn default() -> Self {
        Self {
            last_fan_outs: Mutex::default(),
            deferred_bytes: AtomicUsize::new(0),
            slice_permits: Semaphore::new(SLICES_MAX),
        }
    }
}

impl Broadcasts {
    /// Returns the fan-out that a client must wait for before it publishes again.
    pub(crate) fn backlog(&self, client: &ClientId) -> Option<Pending> {
        if self.deferred_bytes.load(Ordering::Acquire) < PAUSE_BYTES {
            return None;
        }
        self.last_fan_outs
            .lock()
            .get(&OrderKey::Publisher(client.clone()))
            .cloned()
    }

    fn blocks(&self, message: &Message) -> bool {
        self.deferred_bytes.load(Ordering::Acquire) > 0
            && OrderKey::of(message).any(|key| self.last_fan_outs.lock().contains_key(&key))
    }

    /// Registers a fan-out and returns its predecessors, or `None` at the memory limit.
    fn register(&self, message: &Message, bytes: usize, queued: &Pending) -> Option<Vec<Pending>> {
        let mut last_fan_outs = self.last_fan_outs.lock();
        if self.deferred_bytes.load(Ordering::Acquire) >= DEFERRED_BYTES_MAX {
            return None;
        }
        self.deferred_bytes.fetch_add(bytes, Ordering::AcqRel);
        Some(
            OrderKey::of(message)
                .filter_map(|key| last_fan_outs.insert(key, queued.clone()))
                .collect(),
        )
    }

    fn release(&self, message: &Message, bytes: usize) {
        let mut last_fan_outs = self.last_fan_outs.lock();
        for key in OrderKey::of(message) {
            if last_fan_outs
                .get(&key)
                .and_then(Pending::outcome_if_ready)
                .is_some()
            {
                last_fan_outs.remove(&key);
            }
        }
        self.deferred_bytes.fetch_sub(bytes, Ordering::AcqRel);
    }
}

/// The receivers that need a row in one shard, or those that need none.
struct Group {
    receivers: Vec<Receiver>,
    completer: Option<Completer>,
}

struct DeferredFanOut {
    routing: Arc<Routing>,
    message: Arc<Message>,
    retry_policy: RetryPolicy,
    origin: Origin,
    is_broadcast: bool,
}

impl Routing {
    /// Removes the durable sessions that an earlier attempt has reached.
    pub(super) fn skip_delivered(
        &self,
        message: &Message,
        origin: Origin,
        receivers: &mut Vec<Receiver>,
    ) {
        let mut delivered_by_shard = BTreeMap::new();
        receivers.retain(|receiver| {
            let mailbox = &receiver.mailbox;
            if !mailbox.is_durable() {
                return true;
            }
            let delivered = delivered_by_shard
                .entry(mailbox.shard())
                .or_insert_with(|| self.common.receipts.sessions(mailbox.shard(), origin));
            // A subscription with QoS 0 is in no receipt, and gets only the first attempt.
            delivered.is_empty()
                || needs_row(message, receiver)
                    && !delivered.contains(&origin.session_hash(mailbox.client()))
        });
    }

    /// Queues a message for local sessions, before this returns unless it is or follows a broadcast.
    pub(super) fn enqueue_all(
        self: &Arc<Self>,
        message: &Arc<Message>,
        receivers: Vec<Receiver>,
        retry_policy: RetryPolicy,
        origin: Origin,
    ) -> Enqueued {
        let is_broadcast = is_broadcast(message, &receivers);
        if is_broadcast || !receivers.is_empty() && self.broadcasts.blocks(message) {
            let fan_out = DeferredFanOut {
                routing: Arc::clone(self),
                message: Arc::clone(message),
                // If a busy shard failed one slice, the publisher would repeat them all.
                retry_policy: if is_broadcast {
                    RetryPolicy::WhileBusy
                } else {
                    retry_policy
                },
                origin,
                is_broadcast,
            };
            return fan_out.start(receivers);
        }

        let mut batch = self.batch(retry_policy).with_receipts(origin);
        for receiver in receivers {
            self.enqueue_for(message, receiver, &mut batch);
        }
        Enqueued {
            commits: batch.commit_each(),
            queued: Pending::Ready(Outcome::NoMatch),
        }
    }
}

impl DeferredFanOut {
    fn start(self, receivers: Vec<Receiver>) -> Enqueued {
        let receiver_count = receivers.len();
        let bytes = TASK_BYTES + cost(&self.message) + receiver_count * size_of::<Receiver>();
        let mut groups = BTreeMap::new();
        let mut commits = Vec::new();
        for receiver in receivers {
            let shard = needs_row(&self.message, &receiver).then(|| receiver.mailbox.shard());
            let group = groups.entry(shard).or_insert_with(|| Group {
                receivers: Vec::new(),
                completer: shard.map(|shard| {
                    let (commit_completer, ticket) = Ticket::pair();
                    commits.push((shard, Pending::Waiting(ticket)));
                    commit_completer
                }),
            });
            group.receivers.push(receiver);
        }

        let (queue_completer, ticket) = Ticket::pair();
        let queued = Pending::Waiting(ticket);
        let Some(predecessors) = self
            .routing
            .broadcasts
            .register(&self.message, bytes, &queued)
        else {
            metrics::dropped(DropReason::QueueFull, receiver_count);
            for completer in groups
                .into_values()
                .filter_map(|group| group.completer)
                .chain([queue_completer])
            {
                completer.complete(Outcome::QuotaExceeded);
            }
            return Enqueued { commits, queued };
        };

        tokio::spawn(critical("broadcast", async move {
            for predecessor in predecessors {
                predecessor.outcome().await;
            }
            stream::iter(groups.into_values())
                .for_each_concurrent(SHARDS_AT_ONCE, |group| self.deliver(group))
                .await;
            queue_completer.complete(Outcome::Done);
            self.routing.broadcasts.release(&self.message, bytes);
        }));
        Enqueued { commits, queued }
    }

    async fn deliver(&self, group: Group) {
        let mut receivers = group.receivers.into_iter();
        let Some(completer) = group.completer else {
            while receivers.len() > SLICE_RECEIVERS {
                self.enqueue(receivers.by_ref().take(SLICE_RECEIVERS));
                yield_now().await;
            }
            self.enqueue(receivers);
            return;
        };

        if !self.is_broadcast {
            // The log keeps the order from here on, so the next message need not wait for the commit.
            self.enqueue(receivers).map_outcome(|outcome| {
                completer.complete(outcome);
                outcome
            });
            return;
        }

        let slice_size = (SLICE_BYTES / cost(&self.message)).clamp(1, SLICE_RECEIVERS);
        let mut outcome = Outcome::Done;
        while receivers.len() > 0 && outcome.is_done() {
            let _permit = self.routing.broadcasts.slice_permits.acquire().await;
            outcome = self
                .enqueue(receivers.by_ref().take(slice_size))
                .outcome()
                .await;
            yield_now().await;
        }
        // The gateway retries an unavailable shard.
        if outcome != Outcome::Unavailable {
            metrics::dropped(DropReason::NotStored, receivers.len());
        }
        completer.complete(outcome);
    }

    /// Fails if a session has moved since the lookup, so that its next owner gets the message.
    fn enqueue(&self, receivers: impl Iterator<Item = Receiver>) -> Pending {
        let mut batch = self
            .routing
            .batch(self.retry_policy)
            .with_receipts(self.origin);
        if self.is_broadcast {
            batch.mark_split();
        }

        let mut outcome = Outcome::Done;
        for receiver in receivers {
            let session =
                needs_row(&self.message, &receiver).then(|| Arc::clone(&receiver.mailbox));
            let is_present = self
                .routing
                .enqueue_for(&self.message, receiver, &mut batch);
            if !is_present && session.is_some_and(|session| !session.is_terminated()) {
                outcome = Outcome::Unavailable;
            }
        }
        batch.commit().and(Pending::Ready(outcome))
    }
}

fn is_broadcast(message: &Message, receivers: &[Receiver]) -> bool {
    let is_large = |rows: usize| rows > 1 && rows.saturating_mul(cost(message)) > INLINE_BYTES_MAX;
    receivers.len() > INLINE_RECEIVERS_MAX
        || is_large(receivers.len())
            && is_large(
                receivers
                    .iter()
                    .filter(|receiver| needs_row(message, receiver))
                    .count(),
            )
}

pub(super) fn needs_row(message: &Message, receiver: &Receiver) -> bool {
    message.qos.min(receiver.qos) > Qos::AtMostOnce && receiver.mailbox.is_durable()
}
