//! Retries messages for shards without a ready owner and for unreachable nodes.
//!
//! A shard gets a new owner within seconds. Until then, messages for its durable sessions are
//! queued here, and then sent in order.
//!
//! A node that is paused or partitioned for a few seconds keeps its connections. Messages for its
//! clients are queued too, but publishers do not wait for them. If the queue overflows or times
//! out, this node gives up on the peer. The peer finds out with its next advertisement
//! ([`super::advertise`]) and disconnects the affected clients.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::time::{self, Instant};
use umbel_actors::ports::BoxFuture;
use umbel_core::{
    ids::{NodeId, ShardId},
    supervision::critical,
};
use umbel_storage::{Boot, PeerError, Reachability};

use super::{
    forward::NodeRecipients,
    lanes::{Envelope, Recipients, RetryOutcome, RetryTarget},
};
use crate::broker::{
    metrics::{self, DropReason},
    peers::{
        PeerResponse,
        routes::{self as wire, DeliveryOutcome, OwnTopicScope},
    },
    resend::resend_source,
    retry::RetryPolicy,
    routing::Routing,
    settled::Settled,
    ticket::{Outcome, Pending, start_settled},
};

/// Delay between retries, unless the cluster changes first.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Maximum number of messages per retry batch.
const RETRY_BATCH_SIZE: usize = 256;

/// Delay between batches for a node that has returned.
const NODE_PAUSE: Duration = Duration::from_millis(20);

impl Routing {
    /// Queues a message until the shard's owner accepts it or it times out.
    pub(super) fn wait_for_owner(
        self: &Arc<Self>,
        shard: ShardId,
        recipients: Recipients,
        envelope: &Envelope,
    ) -> Pending {
        let target = RetryTarget::Owner(shard);
        let (pending, is_new_queue) = self.routes.retry_queues.add(target, recipients, envelope);
        if is_new_queue {
            tokio::spawn(critical(
                "deferred_messages",
                drain_queue(Weak::clone(&self.weak_self), target),
            ));
        }

        if envelope.retry_policy == RetryPolicy::WhileBusy {
            // No publisher gets this error. The outbox counts a lost will.
            return pending.map_outcome(|outcome| {
                let is_lost = outcome == Outcome::Unavailable;
                metrics::dropped(DropReason::NotStored, is_lost.into());
                outcome
            });
        }
        if envelope.retry_policy.retries() {
            return pending;
        }
        let routing = Arc::clone(self);
        let envelope = envelope.clone();
        pending
            .map(move |settled| routing.or_redeliver(settled.outcome, shard, recipients, envelope))
    }

    /// Settles the delivery to one shard. A retry has the same message ID.
    pub(super) fn or_redeliver(
        self: Arc<Self>,
        outcome: Outcome,
        shard: ShardId,
        recipients: Recipients,
        envelope: Envelope,
    ) -> Settled {
        Settled::with_retry(outcome, move |_| {
            // A queue would delay the shard's other messages, so a busy owner gets the retry directly.
            let owner = self.common.nodes.owner(shard);
            if owner.is_none_or(|owner| self.routes.retry_queues.blocks(shard, owner.term)) {
                return self.wait_for_owner(shard, recipients, &envelope);
            }

            let response = self.deliver_to_owner(shard, &envelope, recipients);
            start_settled(Box::pin(async move {
                let outcome = redelivery_outcome(response.await);
                if outcome == Outcome::Unavailable {
                    return self
                        .wait_for_owner(shard, recipients, &envelope)
                        .settled()
                        .await;
                }
                self.or_redeliver(outcome, shard, recipients, envelope)
            }))
        })
    }

    /// Queues a message for an unreachable node that may still have its connections. The publisher
    /// does not wait.
    pub(super) fn wait_for_node(
        &self,
        node: NodeId,
        recipients: Recipients,
        envelope: &Envelope,
    ) -> Outcome {
        let incarnation = self.routes.table.read().boot_of(node);
        let Some(boot) = incarnation.filter(|_| !recipients.is_none()) else {
            self.drop_for_node(node, recipients, envelope);
            return Outcome::NoMatch;
        };

        let target = RetryTarget::Node(node, boot);
        let (pending, is_new_queue) = self.routes.retry_queues.add(target, recipients, envelope);
        if pending.outcome_if_ready().is_some() {
            self.drop_for_node(node, recipients, envelope);
            self.abandon_node(node, boot);
            return Outcome::NoMatch;
        }

        if is_new_queue {
            tokio::spawn(critical(
                "deferred_messages",
                drain_queue(Weak::clone(&self.weak_self), target),
            ));
        }
        Outcome::Done
    }

    /// Counts a message that a node does not get, and schedules a resend if its device is there.
    fn drop_for_node(&self, node: NodeId, recipients: Recipients, envelope: &Envelope) {
        metrics::dropped(DropReason::NodeUnreachable, 1);
        if let Some((device, missed)) = resend_source(&envelope.message)
            && (recipients.includes_device || self.gateway_of(&device.clone().into()) == Some(node))
        {
            self.common.resends.add(device, missed);
        }
    }

    /// Drops the queue of a node that missed too much. Also drops its filters, which is how the
    /// node finds out.
    fn abandon_node(&self, node: NodeId, boot: Boot) {
        self.routes.change_table(|table| table.forget(node, boot));
        let lost = self
            .routes
            .retry_queues
            .remove_queue(RetryTarget::Node(node, boot));
        for (envelope, recipients) in &lost {
            self.drop_for_node(node, *recipients, envelope);
        }
        tracing::warn!(
            %node,
            messages = lost.len(),
            "a node was unreachable for too long: its clients without a persistent session missed messages; if the node is \
             still running, it will disconnect them"
        );
    }

    /// Sends a queued message to its current destination.
    fn redeliver(
        self: &Arc<Self>,
        target: RetryTarget,
        envelope: &Envelope,
        recipients: Recipients,
    ) -> BoxFuture<'static, Result<PeerResponse, PeerError>> {
        match target {
            RetryTarget::Owner(shard) => self.deliver_to_owner(shard, envelope, recipients),
            RetryTarget::Node(node, boot) if self.may_be_running(node, boot) => {
                let node_recipients = NodeRecipients {
                    has_clean_sessions: recipients.includes_sessions,
                    own_topic: if recipients.includes_device {
                        OwnTopicScope::Here
                    } else {
                        OwnTopicScope::None
                    },
                    ..NodeRecipients::default()
                };
                self.request_delivery(node, envelope.deliver(&node_recipients))
            },
            RetryTarget::Node(..) => {
                let no_match = DeliveryOutcome::Done { matched: false };
                Box::pin(std::future::ready(Ok(PeerResponse::Routes(
                    wire::RouteResponse::Delivered {
                        others: no_match,
                        own: no_match,
                        shards: Vec::new(),
                    },
                ))))
            },
        }
    }

    /// Returns whether this incarnation of the node may still be running.
    fn may_be_running(&self, node: NodeId, boot: Boot) -> bool {
        let peers = self.common.nodes.peers();
        let mut matching = peers.iter().filter(|peer| peer.node == node);
        matching.any(|peer| peer.boot.is_none_or(|current| current <= boot))
    }

    fn deliver_to_owner(
        self: &Arc<Self>,
        shard: ShardId,
        envelope: &Envelope,
        recipients: Recipients,
    ) -> BoxFuture<'static, Result<PeerResponse, PeerError>> {
        let deliver = envelope.deliver(&NodeRecipients {
            has_clean_sessions: false,
            shards: recipients
                .includes_sessions
                .then_some(shard)
                .into_iter()
                .collect(),
            own_topic: if recipients.includes_device {
                OwnTopicScope::Everywhere
            } else {
                OwnTopicScope::None
            },
        });

        match self.common.nodes.owner(shard) {
            Some(owner) if owner.node == self.routes.node_id => {
                let delivery = self.handle_deliver(self.routes.node_id, &deliver);
                Box::pin(async move { Ok(PeerResponse::Routes(delivery.reply().await)) })
            },
            Some(owner) => self.request_delivery(owner.node, deliver),
            None => Box::pin(std::future::ready(Err(PeerError::NotConnected(
                self.routes.node_id,
            )))),
        }
    }

    /// Returns whether a deferred fan-out may still add an earlier message to the queue. Ignores
    /// unreachable nodes, so that they do not delay a failover.
    fn awaits_fan_out(&self, target: RetryTarget) -> bool {
        let RetryTarget::Owner(shard) = target else {
            return false;
        };
        let is_connected = |node: NodeId| {
            let peers = self.common.nodes.peers();
            peers
                .iter()
                .any(|peer| peer.node == node && peer.reachability == Reachability::Connected)
        };
        let nodes = self.routes.retry_queues.reserving_nodes(shard);
        nodes
            .into_iter()
            .any(|node| node == self.routes.node_id || is_connected(node))
    }

    /// Returns the size of the next batch: one message while a node is disconnected.
    fn retry_batch_size(&self, target: RetryTarget) -> usize {
        let RetryTarget::Node(node, _) = target else {
            return RETRY_BATCH_SIZE;
        };
        let peers = self.common.nodes.peers();
        let is_unreachable = |peer: &umbel_storage::Peer| {
            peer.node == node && peer.reachability != Reachability::Connected
        };
        if peers.iter().any(is_unreachable) {
            1
        } else {
            RETRY_BATCH_SIZE
        }
    }
}

/// Retries the messages for one shard or node until its queue is empty.
async fn drain_queue(routing: Weak<Routing>, target: RetryTarget) {
    loop {
        while routing
            .upgrade()
            .is_some_and(|routing| routing.awaits_fan_out(target))
        {
            time::sleep(RETRY_DELAY).await;
        }

        let (mut changes, attempts) = {
            let Some(routing) = routing.upgrade() else {
                return;
            };
            if let RetryTarget::Node(node, boot) = target
                && routing
                    .routes
                    .retry_queues
                    .is_overdue(target, Instant::now())
            {
                return routing.abandon_node(node, boot);
            }

            let changes = routing.common.nodes.changes();
            let batch_size = routing.retry_batch_size(target);
            let batch = routing.routes.retry_queues.peek_batch(target, batch_size);
            let attempts: Vec<_> = batch
                .iter()
                .map(|(envelope, recipients)| {
                    let response = routing.redeliver(target, envelope, *recipients);
                    (
                        envelope.id.count,
                        envelope.retry_policy,
                        *recipients,
                        response,
                    )
                })
                .collect();
            (changes, attempts)
        };

        let mut outcomes = Vec::with_capacity(attempts.len());
        for (message_number, retry_policy, recipients, response) in attempts {
            outcomes.push(RetryOutcome {
                message_number,
                recipients,
                outcome: retry_policy.classify(redelivery_outcome(response.await)),
            });
        }
        let is_stuck = outcomes
            .iter()
            .any(|response| response.outcome == Outcome::Unavailable);

        {
            let Some(routing) = routing.upgrade() else {
                return;
            };
            let retry_queues = &routing.routes.retry_queues;
            if !retry_queues.settle(target, &outcomes, Instant::now()) {
                return;
            }
        }
        if is_stuck {
            drop(time::timeout(RETRY_DELAY, changes.changed()).await);
        } else if matches!(target, RetryTarget::Node(..)) {
            time::sleep(NODE_PAUSE).await;
        }
    }
}

fn redelivery_outcome(response: Result<PeerResponse, PeerError>) -> Outcome {
    let Ok(PeerResponse::Routes(wire::RouteResponse::Delivered {
        own: own_topic_outcome,
        shards,
        ..
    })) = response
    else {
        return Outcome::Unavailable;
    };
    let shards = shards.into_iter().map(|(_, outcome)| outcome);
    let outcomes = shards.chain([own_topic_outcome]).map(Outcome::from);
    outcomes.fold(Outcome::NoMatch, Outcome::and)
}
