//! Cluster-wide retained messages. Each is written and read at the owner of its topic's shard.
//!
//! A message is stored before it is routed, so that a concurrent subscriber gets it one way or the
//! other. A message for a remote owner therefore waits here until it is stored, and later messages
//! of the topic queue behind it.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::{self, Instant};
use umbel_actors::ports::BoxFuture;
use umbel_core::{
    ids::{NodeId, ShardId},
    message::Message,
    supervision::critical,
    topic::{Filter, Limits, allows_retained},
};
use umbel_storage::PeerError;

use super::forward::FORWARD_TIMEOUT;
use crate::broker::{
    delivery::cost,
    peers::{
        PeerRequest, PeerResponse,
        routes::{self as wire, RetainedPage, RetainedPageRequest},
    },
    retry::{Attempt, RetryPolicy},
    routing::{Routing, publish::is_never_resent},
    ticket::{Completer, Outcome, Pending, Ticket, start},
};

const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Time for which a write that has reached no owner stays a first attempt, which ignores clocks.
const FIRST_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// The request had no effect, because it reached no owner that serves the shard.
struct NotProposed;

/// Maximum number of messages that wait for their topics' owners.
const WAITING_MAX: usize = 10_000;
const WAITING_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Maximum number of messages in a page for another node.
const PAGE_MESSAGES: usize = 1_000;
pub(super) const PAGE_BYTES: usize = 512 * 1024;

#[derive(Debug)]
struct Waiting {
    message: Message,
    retry_policy: RetryPolicy,
    completer: Completer,
}

/// Per-topic queues of messages that wait for a retained write.
#[derive(Debug, Default)]
pub(super) struct TopicQueues {
    queues: Mutex<Queues>,
    waiting_count: AtomicUsize,
}

#[derive(Debug, Default)]
struct Queues {
    topics: BTreeMap<String, VecDeque<Waiting>>,
    bytes: usize,
}

/// The result of [`TopicQueues::add`].
enum AddOutcome {
    /// Queued behind other messages.
    Behind(Pending),
    /// Queued first, so the caller must start the topic's task.
    First(Pending),
    /// The limit is reached. Returns the message if its topic has no queue.
    Full(Option<Box<Message>>),
}

impl TopicQueues {
    fn has_queue(&self, topic: &str) -> bool {
        self.waiting_count.load(Ordering::Acquire) > 0
            && self.queues.lock().topics.contains_key(topic)
    }

    fn add(&self, message: Message, retry_policy: RetryPolicy) -> AddOutcome {
        let mut queues = self.queues.lock();
        let bytes = cost(&message);
        let is_full = self.waiting_count.load(Ordering::Acquire) >= WAITING_MAX
            || queues.bytes + bytes > WAITING_BYTES_MAX;
        if is_full {
            let is_new_queue = !queues.topics.contains_key(&message.topic);
            return AddOutcome::Full(is_new_queue.then(|| Box::new(message)));
        }

        queues.bytes += bytes;
        let queues = &mut queues.topics;
        self.waiting_count.fetch_add(1, Ordering::AcqRel);
        let (completer, ticket) = Ticket::pair();
        let is_new_queue = !queues.contains_key(&message.topic);
        let queue = queues.entry(message.topic.clone()).or_default();
        queue.push_back(Waiting {
            message,
            retry_policy,
            completer,
        });

        if is_new_queue {
            AddOutcome::First(Pending::Waiting(ticket))
        } else {
            AddOutcome::Behind(Pending::Waiting(ticket))
        }
    }

    /// Peeks at a topic's next message. It stays queued, so that new messages line up behind it.
    fn first(&self, topic: &str) -> Option<(Message, RetryPolicy)> {
        let queues = self.queues.lock();
        let first = queues.topics.get(topic)?.front()?;
        Some((first.message.clone(), first.retry_policy))
    }

    /// Pops a topic's first message. Returns its completer and whether more are queued.
    fn pop_finished(&self, topic: &str) -> (Option<Completer>, bool) {
        let mut waiting = self.queues.lock();
        let Queues { topics, bytes } = &mut *waiting;
        let Some(queue) = topics.get_mut(topic) else {
            return (None, false);
        };

        let finished = queue.pop_front();
        *bytes -= finished
            .as_ref()
            .map_or(0, |finished| cost(&finished.message));
        self.waiting_count
            .fetch_sub(usize::from(finished.is_some()), Ordering::AcqRel);

        let has_more = !queue.is_empty();
        if !has_more {
            topics.remove(topic);
        }
        (finished.map(|waiting| waiting.completer), has_more)
    }
}

impl Routing {
    /// Queues a message that must wait for a remote retained write, its own or an earlier one.
    /// Otherwise returns it.
    pub(in crate::broker) fn queue_behind_retain(
        self: &Arc<Self>,
        message: Message,
        retry_policy: RetryPolicy,
    ) -> Result<Pending, Message> {
        if self.common.is_standalone() {
            return Err(message);
        }
        let is_retained_remotely = message.retain
            && allows_retained(&message.topic)
            && !self.is_retained_locally(&message.topic);
        if !is_retained_remotely && !self.routes.topic_queues.has_queue(&message.topic) {
            return Err(message);
        }

        let topic = message.topic.clone();
        Ok(match self.routes.topic_queues.add(message, retry_policy) {
            AddOutcome::Behind(pending) => pending,
            AddOutcome::First(pending) => {
                tokio::spawn(critical(
                    "retained_writes",
                    drain_topic(Weak::clone(&self.weak_self), topic),
                ));
                pending
            },
            AddOutcome::Full(Some(message)) if is_never_resent(&message, retry_policy) => {
                self.common.report_not_retained(&message);
                self.fan_out(
                    *message,
                    retry_policy,
                    Pending::Ready(Outcome::QuotaExceeded),
                )
            },
            AddOutcome::Full(_) => self
                .settle_or_reroute(Outcome::QuotaExceeded, retry_policy)
                .into(),
        })
    }

    fn is_retained_locally(&self, topic: &str) -> bool {
        let shard = ShardId::for_key(topic, self.common.ledger.shards());
        self.topic_owner(topic) == Some(self.routes.node_id)
            && self.is_served(&self.routes.loaded_shards(), shard)
    }

    /// Whether this node has loaded the retained messages of all these shards.
    pub(in crate::broker) fn serves_all(&self, shards: &[ShardId]) -> bool {
        let is_served = |shard: &ShardId| self.is_served(&self.routes.loaded_shards(), *shard);
        self.common.is_standalone() || shards.iter().all(is_served)
    }

    /// The owner of a topic's shard.
    fn topic_owner(&self, topic: &str) -> Option<NodeId> {
        let shard = ShardId::for_key(topic, self.common.ledger.shards());
        self.common.nodes.owner(shard).map(|owner| owner.node)
    }

    /// Stores a retained message at its topic's owner, and retries across owner changes. Returns `None`
    /// if the message exceeds a quota.
    pub(in crate::broker) async fn retain_at_owner(
        self: Arc<Self>,
        message: Message,
        retry_policy: RetryPolicy,
        mut attempt: Attempt,
    ) -> Option<Outcome> {
        let started_at = Instant::now();
        let deadline = started_at + retry_policy.owner_timeout();
        let mut changes = self.common.nodes.changes();
        let message = Arc::new(message);

        loop {
            changes.mark_unchanged();
            let node_id = self.common.nodes.me();
            let result = match self.topic_owner(&message.topic) {
                Some(node) if node != node_id => {
                    self.retain_remote(node, &message, retry_policy, attempt)
                        .await
                },
                Some(_) => match self.retain_local(&message, retry_policy, attempt) {
                    Ok(pending) => Ok(Some(pending?.outcome().await)),
                    Err(NotProposed) => Err(NotProposed),
                },
                None => Err(NotProposed),
            };

            // A delayed will must yield to newer messages.
            if result.is_ok()
                || retry_policy == RetryPolicy::Will
                || started_at.elapsed() >= FIRST_ATTEMPT_TIMEOUT
            {
                attempt = Attempt::Retry;
            }

            let outcome = result.unwrap_or(Some(Outcome::Unavailable))?;
            if outcome != Outcome::Unavailable || Instant::now() >= deadline {
                return Some(outcome);
            }
            drop(time::timeout(RETRY_DELAY, changes.changed()).await);
        }
    }

    async fn retain_remote(
        &self,
        node: NodeId,
        message: &Arc<Message>,
        retry_policy: RetryPolicy,
        attempt: Attempt,
    ) -> Result<Option<Outcome>, NotProposed> {
        let request = PeerRequest::Routes(if attempt == Attempt::Retry {
            wire::RouteRequest::RetainAgain {
                message: Arc::clone(message),
                should_retry: retry_policy.retries(),
                epoch: message.epoch,
            }
        } else {
            build_retain_request(Arc::clone(message), retry_policy.retries())
        });

        match self
            .common
            .peers
            .request(node, request, FORWARD_TIMEOUT)
            .await
        {
            Ok(PeerResponse::Routes(wire::RouteResponse::Retained(outcome))) => {
                Ok(Some(Outcome::from(outcome))
                    .filter(|outcome| *outcome != Outcome::QuotaExceeded))
            },
            Ok(PeerResponse::Routes(wire::RouteResponse::RetainRejected)) => {
                Ok(Some(Outcome::QuotaExceeded))
            },
            Ok(_) | Err(PeerError::Unknown(_)) => Ok(Some(Outcome::Unavailable)),
            Err(PeerError::NotConnected(_) | PeerError::Busy(_) | PeerError::Refused { .. }) => {
                Err(NotProposed)
            },
        }
    }

    /// Stores a retained message whose topic this node owns. Returns `None` if it exceeds a quota.
    fn retain_local(
        self: &Arc<Self>,
        message: &Message,
        retry_policy: RetryPolicy,
        attempt: Attempt,
    ) -> Result<Option<Pending>, NotProposed> {
        let shard = ShardId::for_key(&message.topic, self.common.ledger.shards());
        if !self.is_served(&self.routes.loaded_shards(), shard) {
            return Err(NotProposed); // The shard's retained messages are not loaded yet.
        }
        Ok(self.retain(message, retry_policy, attempt).ok())
    }

    /// Handles another node's request to store a retained message.
    pub(in crate::broker) fn handle_retain(
        self: &Arc<Self>,
        message: &Message,
        should_retry: bool,
        attempt: Attempt,
    ) -> BoxFuture<'static, Result<wire::RouteResponse, String>> {
        let pending =
            self.retain_local(message, RetryPolicy::from_retry_flag(should_retry), attempt);

        Box::pin(async move {
            let Ok(pending) = pending else {
                return Err("the shard is not loaded on this node".to_owned());
            };
            let Some(pending) = pending else {
                return Ok(wire::RouteResponse::Retained(Outcome::QuotaExceeded.into()));
            };

            let outcome = pending.outcome().await;
            if outcome == Outcome::QuotaExceeded {
                return Ok(wire::RouteResponse::RetainRejected);
            }
            Ok(wire::RouteResponse::Retained(outcome.into()))
        })
    }

    /// Retained messages of some shards, in the order of their topics.
    pub(in crate::broker) fn retained_page(&self, request: &RetainedPageRequest) -> RetainedPage {
        let is_served = |shard: &ShardId| self.is_served(&self.routes.loaded_shards(), *shard);
        let mut page = RetainedPage::default();
        let Ok(filter) = Filter::parse(&request.filter, &Limits::default()) else {
            return page;
        };

        let now = self.common.current_moment();
        let limit = request.limit.min(PAGE_MESSAGES);
        let shard_count = self.common.ledger.shards();
        let (topics, next) =
            self.retained
                .topics(&filter, request.after.as_deref(), limit, now.wall);
        page.next = next;

        let mut bytes = 0;
        let mut last_topic = None;
        for topic in topics {
            if bytes > PAGE_BYTES {
                page.next = last_topic;
                break;
            }
            if request
                .shards
                .contains(&ShardId::for_key(&topic, shard_count))
            {
                let message = if request.committed_only {
                    self.retained.get(&topic, now)
                } else {
                    self.retained.latest(&topic, now)
                };
                if let Some(message) = message {
                    bytes += cost(&message);
                    page.messages.push(message);
                }
            }
            last_topic = Some(topic);
        }

        // Check after reading, so that a shard lost meanwhile is not included.
        let unserved_shards = request.shards.iter().filter(|shard| !is_served(shard));
        page.unserved_shards = unserved_shards.copied().collect();
        if !page.unserved_shards.is_empty() {
            page.messages.retain(|message| {
                !page
                    .unserved_shards
                    .contains(&ShardId::for_key(&message.topic, shard_count))
            });
        }
        page
    }

    /// Asks a node, maybe this one, for a page.
    pub(in crate::broker) fn request_page(
        &self,
        node: NodeId,
        request: RetainedPageRequest,
    ) -> BoxFuture<'static, Option<RetainedPage>> {
        if node == self.common.nodes.me() {
            let page = self.retained_page(&request);
            return Box::pin(std::future::ready(Some(page)));
        }

        let peer_request = PeerRequest::Routes(wire::RouteRequest::RetainedPage(request));
        let response = self
            .common
            .peers
            .request(node, peer_request, FORWARD_TIMEOUT);
        Box::pin(async move {
            match response.await {
                Ok(PeerResponse::Routes(wire::RouteResponse::RetainedPage(page))) => Some(page),
                Ok(_) | Err(_) => None,
            }
        })
    }
}

/// Builds the request to store a message, with its publisher's epoch.
fn build_retain_request(message: Arc<Message>, should_retry: bool) -> wire::RouteRequest {
    match message.publisher_epoch() {
        Some(epoch) => wire::RouteRequest::RetainFrom {
            message,
            should_retry,
            epoch,
        },
        None => wire::RouteRequest::Retain {
            message,
            should_retry,
        },
    }
}

/// Stores and routes a topic's messages until its queue is empty.
async fn drain_topic(routing: Weak<Routing>, topic: String) {
    loop {
        let Some(routing) = routing.upgrade() else {
            return;
        };
        let Some((message, retry_policy)) = routing.routes.topic_queues.first(&topic) else {
            return;
        };

        let mut retain_outcome = Some(Outcome::NoMatch);
        if message.retain {
            retain_outcome = Arc::clone(&routing)
                .retain_at_owner(message.clone(), retry_policy, retry_policy.retain_attempt())
                .await;
        }

        // As with a local owner, a message over the quota is not delivered either if its publisher
        // will resend it. At a busy shard, this node retries only the write, which keeps the order.
        let is_held_back = retain_outcome.is_none() || retry_policy == RetryPolicy::Never;
        let retain_outcome = retain_outcome.unwrap_or(Outcome::QuotaExceeded);
        let is_full = retain_outcome == Outcome::QuotaExceeded;
        let is_last_attempt = is_never_resent(&message, retry_policy);
        let pending = if is_full && !is_last_attempt && is_held_back {
            routing
                .settle_or_reroute(retain_outcome, retry_policy)
                .into()
        } else {
            if is_full && is_last_attempt {
                routing.common.report_not_retained(&message);
            }
            let retain_outcome = routing.settle_or_reroute(retain_outcome, RetryPolicy::RetainOnly);
            routing.fan_out(message, retry_policy, retain_outcome.into())
        };

        let (completer, has_more) = routing.routes.topic_queues.pop_finished(&topic);
        if let Some(completer) = completer {
            drop(start(Box::pin(async move {
                completer.settle(pending.settled().await);
                Outcome::Done
            })));
        }
        if !has_more {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use umbel_core::{message::Qos, time::Timestamp};

    use super::*;

    #[test]
    fn pending_retained_writes_are_bounded_in_bytes() {
        let topics = TopicQueues::default();
        let add = |number: usize| {
            let message = Message::from_cluster(
                format!("topic/{}", number % 7),
                vec![0; 1024 * 1024].into(),
                Qos::AtLeastOnce,
                Timestamp::default(),
            );
            !matches!(topics.add(message, RetryPolicy::Never), AddOutcome::Full(_))
        };
        let accepted = (0..100).filter(|number| add(*number)).count();
        assert!((60..64).contains(&accepted), "{accepted}");
        let (settler, _) = topics.pop_finished("topic/0");
        assert!(settler.is_some());
        assert!(
            add(100) && !add(101),
            "completing one message frees one place"
        );
    }
}
