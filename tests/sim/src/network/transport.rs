//! A process's end of the network.

use std::{collections::BTreeMap, future::poll_fn, sync::Arc, task::Poll, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::unconstrained,
    time::timeout,
};
use umbel_cluster::{
    LocalHealth,
    link::{BoxFuture, ELECTION_TIMEOUT, Handler, Service, Transport},
};
use umbel_core::ids::NodeId;
use umbel_engine::peers::refused;
use umbel_storage::{Boot, Peer, PeerError};

use super::{Message, Network, Response};
use crate::{machine::Process, trace};

pub(crate) struct Endpoint {
    pub(super) boot: Boot,
    pub(super) inbox: mpsc::Sender<Message>,
    pub(super) peers: watch::Sender<Vec<Peer>>,
    network: Arc<Mutex<Network>>,
    process: Arc<Process>,
    handlers: Mutex<BTreeMap<Service, Arc<dyn Handler>>>,
    health: LocalHealth,
}

impl Endpoint {
    /// Must run in `process`, whose runtime then runs the handlers.
    pub(crate) fn listen(
        network: &Arc<Mutex<Network>>,
        process: &Arc<Process>,
        boot: Boot,
    ) -> Arc<Self> {
        let (inbox, messages) = mpsc::channel(100_000);
        let endpoint = Arc::new(Self {
            boot,
            inbox,
            peers: watch::Sender::default(),
            network: Arc::clone(network),
            process: Arc::clone(process),
            handlers: Mutex::default(),
            health: LocalHealth::default(),
        });
        network
            .lock()
            .endpoints
            .insert(process.id, Arc::clone(&endpoint));
        tokio::spawn(unconstrained(Arc::clone(&endpoint).dispatch(messages)));
        endpoint
    }

    async fn dispatch(self: Arc<Self>, mut messages: mpsc::Receiver<Message>) {
        while let Some(Message {
            from,
            service,
            body,
            request,
        }) = messages.recv().await
        {
            let handler = self.handlers.lock().get(&service).cloned();
            let (id, mut response) = match (request, handler) {
                (Some((id, timeout)), Some(handler)) => {
                    (id, handler.request_within(from, body, timeout))
                },
                (Some((id, _)), None) => (id, refused("the service is not available yet")),
                (None, handler) => {
                    handler.inspect(|handler| handler.notice(from, body));
                    continue;
                },
            };
            // `Handler` promises that the first polls happen in the order of arrival.
            if let Poll::Ready(response) =
                poll_fn(|context| Poll::Ready(response.as_mut().poll(context))).await
            {
                self.respond(from, id, response);
            } else {
                let endpoint = Arc::clone(&self);
                tokio::spawn(async move { endpoint.respond(from, id, response.await) });
            }
        }
    }

    fn respond(&self, to: NodeId, id: u64, response: Response) {
        let (mut network, route) = (self.network.lock(), (to, self.me()));
        let arrival = network.arrival(route);
        let link = network
            .links
            .get_mut(&route)
            .filter(|_| !self.process.has_crashed());
        if let Some(connection) = link.and_then(|link| link.connection.as_mut()) {
            trace::hash(response.as_deref().unwrap_or_default());
            connection.responses.push_back((arrival, id, response));
        }
    }

    fn send(
        &self,
        to: NodeId,
        service: Service,
        body: Bytes,
        caller: Option<(oneshot::Sender<Response>, Duration)>,
    ) -> Result<(), PeerError> {
        let (mut network, from) = (self.network.lock(), self.me());
        network.last_request += 1;
        let (id, arrival) = (network.last_request, network.arrival((from, to)));
        let link = network
            .links
            .get_mut(&(from, to))
            .filter(|_| !self.process.has_crashed());
        let connection = link.and_then(|link| link.connection.as_mut());
        let connection = connection.ok_or(PeerError::NotConnected(to))?;
        trace::hash(&body);
        let message = Message {
            from,
            service,
            body,
            request: caller.as_ref().map(|(_, timeout)| (id, *timeout)),
        };
        connection
            .waiting
            .extend(caller.map(|(caller, _)| (id, caller)));
        connection
            .outbound
            .entry(service)
            .or_default()
            .push_back((arrival, message));
        Ok(())
    }
}

impl Transport for Endpoint {
    fn me(&self) -> NodeId {
        self.process.id
    }

    fn serve(&self, service: Service, handler: Arc<dyn Handler>) {
        self.handlers.lock().entry(service).or_insert(handler);
    }

    fn request(
        &self,
        node: NodeId,
        service: Service,
        body: Bytes,
        time_limit: Duration,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let (caller, response) = oneshot::channel();
        let sent = self.send(node, service, body, Some((caller, time_limit)));

        Box::pin(async move {
            sent?;
            match timeout(time_limit, response).await {
                Ok(Ok(response)) => response.map_err(|reason| PeerError::Refused { node, reason }),
                Ok(Err(_)) | Err(_) => Err(PeerError::Unknown(node)),
            }
        })
    }

    fn notify(&self, to: NodeId, service: Service, body: Bytes) -> Result<(), PeerError> {
        self.send(to, service, body, None)
    }

    fn peers(&self) -> watch::Receiver<Vec<Peer>> {
        self.peers.subscribe()
    }

    fn election_timeout(&self, _: NodeId) -> Duration {
        ELECTION_TIMEOUT
    }

    fn local_health(&self) -> &LocalHealth {
        &self.health
    }

    fn inbound_connects(&self, from: NodeId) -> u64 {
        self.network
            .lock()
            .connects
            .get(&(from, self.me()))
            .copied()
            .unwrap_or(0)
    }
}
