//! How the fleet reaches clients.

use std::sync::{Arc, Weak};

use umbel_actors::ports::{BoxFuture, EvictReason, Outbox};
use umbel_core::{
    cluster::Release,
    ids::{ClientId, NodeId, SessionEpoch},
    message::Message,
    rollouts::execution::Obsolete,
};
use umbel_storage::PeerError;

use super::{
    Broker,
    common::Common,
    peers::{Tell, routes as words},
    retry::Patience,
};

impl Outbox for Broker {
    /// Routed before this returns, so that two calls reach each subscriber in their order; the future is the commit. A
    /// busy shard is waited for: nobody would say a will or a delta again.
    fn publish(&self, message: Arc<Message>) -> BoxFuture<'static, ()> {
        let mut message = Arc::unwrap_or_clone(message);
        // documents bear the time of their owner's machine
        message.received_at = self.common.now();
        let routed = self.routing.route(message, Patience::WhileBusy);
        Box::pin(async move {
            let outcome = routed.outcome().await;
            if !outcome.is_done() {
                tracing::debug!(
                    ?outcome,
                    "a message of the cluster did not reach every session"
                );
            }
        })
    }

    fn publish_will(&self, epoch: SessionEpoch, will: Arc<Message>) -> BoxFuture<'static, ()> {
        if self.sessions.is_forbidden_will(epoch, &will) {
            return Box::pin(std::future::ready(()));
        }
        let mut will = Arc::unwrap_or_clone(will);
        // told late, it replaces nothing that its client has said since
        if self.common.nodes.oldest_release() >= Release::V0_2 {
            will.epoch = epoch;
        }
        self.publish(Arc::new(will))
    }

    /// A node that cannot be told has no connection that matters: it is fenced by the epoch, and told when it comes back.
    fn evict(&self, client: &ClientId, epoch: SessionEpoch, gateway: NodeId, reason: EvictReason) {
        // Records of releases that did not write gateways down name node 0.
        if self.common.is_alone() || gateway == self.common.nodes.me() || gateway == NodeId(0) {
            self.connections.evict_here(client, epoch, reason);
            return;
        }
        let evict = words::Tell::Evict {
            client: client.clone(),
            epoch,
            reason: reason.into(),
        };
        match self.common.peers.tell(gateway, Tell::Routes(evict.clone())) {
            Ok(()) => {},
            Err(PeerError::Busy(_)) => {
                tokio::spawn(tell_again(Arc::downgrade(&self.common), gateway, evict));
            },
            Err(error) => {
                tracing::debug!(%client, %error, "cannot notify the gateway of an older connection");
            },
        }
    }

    fn catch_up<'a>(&'a self, client: &'a ClientId, epoch: SessionEpoch) -> BoxFuture<'a, ()> {
        Box::pin(self.connections.catch_up(client, epoch))
    }

    fn is_deaf_to(&self, client: &ClientId, topic: &str) -> bool {
        let subscriptions = self.subscriptions(client);
        subscriptions.is_some_and(|all| {
            !all.iter()
                .any(|one| umbel_core::topic::matches(&one.filter, topic))
        })
    }

    fn drop_obsolete(&self, obsolete: Vec<Obsolete>) -> BoxFuture<'static, bool> {
        Box::pin(Arc::clone(&self.sessions).drop_obsolete(obsolete))
    }

    fn end_session(&self, client: &ClientId, epoch: SessionEpoch) {
        self.connections.end(client, epoch);
    }
}

/// The way to a gateway is full. What a broken link lost is made up for when it is back; a link that holds loses nothing, so
/// nobody would look for long.
async fn tell_again(common: Weak<Common>, gateway: NodeId, evict: words::Tell) {
    for _ in Patience::tries() {
        Patience::pause().await;
        let Some(common) = common.upgrade() else {
            return;
        };
        let told = common.peers.tell(gateway, Tell::Routes(evict.clone()));
        if !matches!(told, Err(PeerError::Busy(_))) {
            return;
        }
    }
    tracing::warn!(%gateway, "cannot tell the gateway to close an older connection: it is busy");
}
