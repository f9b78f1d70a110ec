//! The outbox through which the fleet reaches clients.

use std::sync::{Arc, Weak};

use umbel_actors::{
    Missed,
    ports::{BoxFuture, EvictReason, Outbox},
};
use umbel_core::{
    device::Session,
    ids::{ClientId, DeviceId, NodeId, SessionEpoch},
    message::Message,
    rollouts::execution::Obsolete,
};
use umbel_storage::{PeerError, simulation::Bug};

use super::{
    Broker,
    common::Common,
    metrics::{self, DropReason},
    peers::{PeerNotification, routes as wire},
    resend::resend_source,
    retry::RetryPolicy,
    ticket::{Outcome, Pending, start},
};

impl Broker {
    /// Schedules a resend if the delivery of a message from `source` fails.
    fn resend_on_failure(&self, pending: Pending, source: Option<(DeviceId, Missed)>) -> Pending {
        let Some((device, missed)) = source else {
            return pending;
        };
        let common = Arc::clone(&self.common);
        pending.map_outcome(move |outcome| {
            if matches!(outcome, Outcome::Unavailable | Outcome::QuotaExceeded) {
                common.resends.add(device, missed);
            }
            outcome
        })
    }
}

impl Outbox for Broker {
    /// Routes the message before returning, so that subscribers see calls in order. The future is
    /// the commit. Retries while a shard is busy, because events and responses are not resent.
    fn publish(&self, message: Arc<Message>) -> BoxFuture<'static, ()> {
        let mut message = Arc::unwrap_or_clone(message);
        // Documents carry the local time of their owner.
        message.received_at = self.common.now();
        let source = resend_source(&message);
        let pending = self.routing.route(message, RetryPolicy::WhileBusy);
        let pending = self.resend_on_failure(pending, source);

        Box::pin(async move {
            let outcome = pending.outcome().await;
            if !outcome.is_done() {
                tracing::debug!(
                    ?outcome,
                    "a message of the cluster did not reach every session"
                );
            }
        })
    }

    fn resend(&self, mut message: Message) {
        message.received_at = self.common.now();
        let source = resend_source(&message);
        drop(self.resend_on_failure(self.routing.route_to_device(message), source));
    }

    fn schedule_resend(&self, device: DeviceId, missed: Missed) {
        self.common.resends.add(device, missed);
    }

    fn publish_will(&self, epoch: SessionEpoch, will: Arc<Message>) -> BoxFuture<'static, ()> {
        if self.sessions.is_forbidden_will(epoch, &will) {
            return Box::pin(std::future::ready(()));
        }

        let mut will = Arc::unwrap_or_clone(will);
        // The epoch stops a late will from replacing the client's newer messages.
        will.epoch = epoch;

        let pending = if !self.common.is_standalone()
            && let Some(client) = will.publisher.clone()
        {
            let publisher = self.sessions.find_will_publisher(&will);
            let gateway = publisher.as_ref().map(|publisher| publisher.gateway);
            let routing = Arc::clone(&self.routing);
            let common = Arc::clone(&self.common);
            start(Box::pin(async move {
                routing.await_publishes(&(client, epoch), gateway).await;
                will.received_at = common.now();
                let routed = routing.route(will, RetryPolicy::Will);
                // Rules look up the publisher during routing.
                drop(publisher);
                routed.outcome().await
            }))
        } else {
            will.received_at = self.common.now();
            self.routing.route(will, RetryPolicy::Will)
        };
        Box::pin(async move {
            if pending.outcome().await == Outcome::Unavailable {
                metrics::dropped(DropReason::NodeUnreachable, 1);
            }
        })
    }

    fn register_will_publisher(
        &self,
        client: &ClientId,
        session: &Session,
    ) -> Option<Box<dyn Send + Sync>> {
        self.sessions.register_will_publisher(client, session)
    }

    /// An unreachable gateway is harmless: the epoch fences its connection, and it is notified when
    /// it returns.
    fn evict(&self, client: &ClientId, epoch: SessionEpoch, gateway: NodeId, reason: EvictReason) {
        // Records from releases that did not store gateways name node 0.
        if self.common.is_standalone() || gateway == self.common.nodes.me() || gateway == NodeId(0)
        {
            self.connections.evict_local(client, epoch, reason);
            return;
        }
        if Bug::NoEviction.is_planted() {
            return;
        }

        let notification = wire::RouteNotification::Evict {
            client: client.clone(),
            epoch,
            reason: reason.into(),
        };
        match self
            .common
            .peers
            .notify(gateway, PeerNotification::Routes(notification.clone()))
        {
            Ok(()) => {},
            Err(PeerError::Busy(_)) => {
                tokio::spawn(retry_eviction(
                    Arc::downgrade(&self.common),
                    gateway,
                    notification,
                ));
            },
            Err(error) => {
                tracing::debug!(%client, %error, "cannot notify the gateway of an older connection");
            },
        }
    }

    fn catch_up<'a>(&'a self, client: &'a ClientId, epoch: SessionEpoch) -> BoxFuture<'a, ()> {
        Box::pin(self.connections.catch_up(client, epoch))
    }

    fn would_miss_topic(&self, client: &ClientId, topic: &str) -> bool {
        let subscriptions = self.subscriptions(client);
        subscriptions.is_some_and(|client_subscriptions| {
            !client_subscriptions
                .iter()
                .any(|subscription| umbel_core::topic::matches(&subscription.filter, topic))
        })
    }

    fn has_room_for_session(&self) -> bool {
        self.sessions.durable.len() < self.common.config.sessions_max
    }

    fn drop_obsolete(&self, obsolete: Vec<Obsolete>) -> BoxFuture<'static, bool> {
        Box::pin(Arc::clone(&self.sessions).drop_obsolete(obsolete))
    }

    fn expect_session(&self, client: &ClientId) {
        self.sessions.expect_session(client);
    }

    fn end_session(&self, client: &ClientId, epoch: SessionEpoch) {
        self.connections.end_client_session(client, epoch);
    }
}

/// Retries an eviction while the link to the gateway is full. A broken link triggers a resync when
/// it returns, but an intact link does not, so the loss would go unnoticed for long.
async fn retry_eviction(
    common: Weak<Common>,
    gateway: NodeId,
    notification: wire::RouteNotification,
) {
    for _ in RetryPolicy::attempts() {
        RetryPolicy::pause().await;
        let Some(common) = common.upgrade() else {
            return;
        };
        let result = common
            .peers
            .notify(gateway, PeerNotification::Routes(notification.clone()));
        if !matches!(result, Err(PeerError::Busy(_))) {
            return;
        }
    }
    tracing::warn!(%gateway, "cannot tell the gateway to close an older connection: it is busy");
}
