//! Encodes and dispatches the RPCs of fleets and brokers over the cluster transport.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use umbel_actors::{
    FleetRouter, caller,
    ports::{self, BoxFuture},
    rpc::{FleetRequest, FleetResponse},
};
use umbel_cluster::{
    link::{Handler, Service, Transport},
    wire,
};
use umbel_core::ids::NodeId;
use umbel_mqtt::broker::{Broker, peers};
use umbel_storage::PeerError;

/// RPC client for other nodes' brokers.
pub struct BrokerPeers(pub Arc<dyn Transport>);

impl peers::Peers for BrokerPeers {
    fn request(
        &self,
        to: NodeId,
        request: peers::PeerRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<peers::PeerResponse, PeerError>> {
        send_request(&self.0, to, Service::Broker, &request, timeout)
    }

    fn notify(&self, to: NodeId, notification: peers::PeerNotification) -> Result<(), PeerError> {
        self.0
            .notify(to, Service::Broker, wire::encode(&notification))
    }
}

/// Registers the broker's RPC handler.
pub fn serve_broker(transport: &Arc<dyn Transport>, broker: &Arc<Broker>) {
    let handler = BrokerHandler(Arc::downgrade(broker));
    transport.serve(Service::Broker, Arc::new(handler));
}

/// Holds a weak reference, because the transport outlives the broker and must not keep it alive.
struct BrokerHandler(Weak<Broker>);

impl Handler for BrokerHandler {
    fn request(&self, from: NodeId, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let Some(broker) = self.0.upgrade() else {
            return refused("the node is stopping");
        };
        match wire::decode(&body) {
            // Called synchronously to preserve the request order.
            Ok(request) => {
                let response = broker.handle_request(from, request);
                Box::pin(async move { Ok(wire::encode(&response.await?)) })
            },
            Err(error) => refused(&error.to_string()),
        }
    }

    fn notice(&self, from: NodeId, body: Bytes) {
        let Some(broker) = self.0.upgrade() else {
            return;
        };
        match wire::decode(&body) {
            Ok(notification) => broker.handle_notification(from, notification),
            Err(error) => tracing::warn!(peer = from.0, %error, "cannot decode a peer's message"),
        }
    }
}

/// RPC client for other nodes' fleets.
pub struct FleetPeers(pub Arc<dyn Transport>);

impl ports::Peers for FleetPeers {
    fn call(
        &self,
        to: NodeId,
        request: &FleetRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<FleetResponse, PeerError>> {
        send_request(&self.0, to, Service::Fleet, request, timeout)
    }

    fn notify(&self, to: NodeId, request: &FleetRequest) -> Result<(), PeerError> {
        self.0.notify(to, Service::Fleet, wire::encode(request))
    }
}

/// RPC handler of this node's fleet.
#[derive(Clone, Default)]
pub struct FleetHandler(Arc<Mutex<Option<FleetRouter>>>);

impl FleetHandler {
    /// Registers the handler.
    pub fn open(transport: &Arc<dyn Transport>, router: FleetRouter) -> Self {
        let handler = Self(Arc::new(Mutex::new(Some(router))));
        transport.serve(Service::Fleet, Arc::new(handler.clone()));
        handler
    }

    /// Releases the fleet, which the transport may outlive.
    pub fn close(&self) {
        drop(self.0.lock().take());
    }

    fn router(&self) -> Option<FleetRouter> {
        self.0.lock().clone()
    }
}

impl Handler for FleetHandler {
    fn request(&self, from: NodeId, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let Some(router) = self.router() else {
            return refused("the node is stopping");
        };
        match wire::decode(&body) {
            // The link polls this immediately, which preserves the request order.
            Ok(request) => {
                Box::pin(async move { Ok(wire::encode(&router.serve(from, request).await)) })
            },
            Err(error) => refused(&error.to_string()),
        }
    }

    fn request_within(
        &self,
        from: NodeId,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        Box::pin(caller::with_timeout(timeout, self.request(from, body)))
    }

    fn notice(&self, from: NodeId, body: Bytes) {
        let Some(router) = self.router() else { return };
        match wire::decode(&body) {
            // Notifications need no response and finish quickly.
            Ok(request) => drop(tokio::spawn(async move {
                drop(router.serve(from, request).await);
            })),
            Err(error) => tracing::warn!(peer = from.0, %error, "cannot decode a peer's message"),
        }
    }
}

/// Sends a request and decodes its response. An undecodable response means an unknown outcome.
pub fn send_request<A, R>(
    transport: &Arc<dyn Transport>,
    to: NodeId,
    service: Service,
    request: &A,
    timeout: Duration,
) -> BoxFuture<'static, Result<R, PeerError>>
where
    A: serde::Serialize,
    R: serde::de::DeserializeOwned + Send + 'static,
{
    // The message is queued before this returns, so messages arrive in call order.
    let response = transport.request(to, service, wire::encode(request), timeout);
    Box::pin(async move {
        let bytes = response.await?;
        wire::decode(&bytes).map_err(|error| {
            tracing::warn!(peer = to.0, %error, "cannot decode a response from a peer");
            PeerError::Unknown(to)
        })
    })
}

pub fn refused(reason: &str) -> BoxFuture<'static, Result<Bytes, String>> {
    Box::pin(std::future::ready(Err(reason.to_owned())))
}
