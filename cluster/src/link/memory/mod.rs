//! In-memory transport with a simulated network that tests can partition, delay and heal.
//!
//! It has the semantics of the TCP transport. A cut stalls in-flight messages. After
//! [`Timing::silence_timeout`], the link breaks in both directions and they are lost.
//! [`MemoryNet::stop`] simulates a crash: the node's handlers are dropped and its peers see a
//! reset. All timers are tokio's, so paused time works.

mod channel;
mod net;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use umbel_core::ids::NodeId;
use umbel_storage::{
    PeerError,
    nodes::{Boot, Peer},
};

use self::{channel::MemoryConnection, net::Net};
use super::{
    BoxFuture, ELECTION_TIMEOUT, Handler, Limits, Service, Timing, Transport, dispatch::Dispatch,
};
use crate::LocalHealth;

/// An in-memory network. Clones are cheap and share state.
#[derive(Clone)]
pub struct MemoryNet(Arc<Shared>);

/// State shared by nodes and connections.
struct Shared {
    net: Mutex<Net>,
    /// Signals that a route may have been unblocked.
    route_changes: watch::Sender<()>,
    limits: Limits,
    timing: Timing,
    delivered_bytes: AtomicUsize,
}

/// One incarnation of a node.
struct NodeInstance {
    node: NodeId,
    boot: Boot,
    dispatch: Dispatch,
    stopped: watch::Sender<bool>,
    peers: watch::Sender<Vec<Peer>>,
    election_timeout: Mutex<Duration>,
}

impl Default for MemoryNet {
    fn default() -> Self {
        Self::new()
    }
}

impl MemoryNet {
    /// The size of all requests and notifications so far.
    pub fn delivered_bytes(&self) -> usize {
        self.0.delivered_bytes.load(Ordering::Relaxed)
    }

    /// Creates an empty network with short timeouts for tests: links break after 200 ms of silence,
    /// and peers are gone after 600 ms.
    pub fn new() -> Self {
        let timing = Timing {
            silence_timeout: Duration::from_millis(200),
            gone_after: Duration::from_millis(600),
            gone_after_refused: Duration::from_millis(200),
        };
        Self::with_config(Limits::default(), timing)
    }

    pub fn with_config(limits: Limits, timing: Timing) -> Self {
        Self(Arc::new(Shared {
            delivered_bytes: AtomicUsize::new(0),
            net: Mutex::default(),
            route_changes: watch::Sender::new(()),
            limits,
            timing,
        }))
    }

    /// Starts or restarts a node. Requires a tokio runtime.
    pub fn node(&self, node: NodeId, boot: Boot) -> Arc<MemoryTransport> {
        self.stop(node);
        let instance = Arc::new(NodeInstance {
            node,
            boot,
            dispatch: Dispatch::default(),
            stopped: watch::Sender::new(false),
            peers: watch::Sender::new(Vec::new()),
            election_timeout: Mutex::new(ELECTION_TIMEOUT),
        });
        self.change(|net| net.start(Arc::clone(&instance)));

        Arc::new(MemoryTransport {
            shared: Arc::clone(&self.0),
            instance,
            local_health: LocalHealth::default(),
        })
    }

    /// Kills a node. In-flight requests get an unknown outcome.
    pub fn stop(&self, node: NodeId) {
        self.change(|net| net.stop(node));
    }

    /// Removes a node from all address books.
    pub fn forget(&self, node: NodeId) {
        self.change(|net| {
            net.stop(node);
            net.forget(node);
        });
    }

    /// Blocks traffic in one direction.
    pub fn cut(&self, from: NodeId, to: NodeId) {
        self.change(|net| {
            net.blocked_routes.insert((from, to));
        });
    }

    /// Partitions the network into groups. A node in no group is isolated.
    pub fn partition(&self, groups: &[&[NodeId]]) {
        self.change(|net| {
            let nodes: BTreeSet<NodeId> = net.known_nodes.clone();
            let in_same_group = |a: &NodeId, b: &NodeId| {
                groups
                    .iter()
                    .any(|group| group.contains(a) && group.contains(b))
            };

            net.blocked_routes.clear();
            for from in &nodes {
                let separated = nodes
                    .iter()
                    .filter(|to| *to != from && !in_same_group(from, to));
                net.blocked_routes.extend(separated.map(|to| (*from, *to)));
            }
        });
    }

    /// Removes all cuts.
    pub fn heal(&self) {
        self.change(|net| net.blocked_routes.clear());
    }

    /// Sets the one-way latency of all routes.
    pub fn set_delay(&self, delay: Duration) {
        self.change(|net| {
            net.delay = delay;
            net.delays.clear();
        });
    }

    /// Sets the one-way latency of one route.
    pub fn set_delay_between(&self, from: NodeId, to: NodeId, delay: Duration) {
        self.change(|net| {
            net.delays.insert((from, to), delay);
        });
    }

    /// Changes the net, then makes every link follow.
    fn change(&self, change: impl FnOnce(&mut Net)) {
        let mut net = self.0.net.lock();
        change(&mut net);
        Shared::settle(&self.0, &mut net);
        drop(net);
        self.0.route_changes.send_replace(());
    }
}

impl Shared {
    /// Updates the links and schedules timeouts for blocked routes.
    fn settle(self_arc: &Arc<Self>, net: &mut Net) {
        for scheduled in net.update_links(self_arc) {
            let shared = Arc::downgrade(self_arc);
            drop(tokio::spawn(Self::fire_timeout(shared, scheduled)));
        }
        net.publish();
    }

    /// Fires a link timeout unless it was canceled.
    async fn fire_timeout(shared: Weak<Self>, scheduled: net::ScheduledTimeout) {
        sleep(scheduled.delay).await;
        let Some(shared) = shared.upgrade() else {
            return;
        };
        let mut net = shared.net.lock();
        net.apply_timeout(&scheduled);
        Self::settle(&shared, &mut net);
    }
}

/// One node's end of a [`MemoryNet`].
pub struct MemoryTransport {
    shared: Arc<Shared>,
    instance: Arc<NodeInstance>,
    local_health: LocalHealth,
}

impl MemoryTransport {
    pub fn boot(&self) -> Boot {
        self.instance.boot
    }

    /// Sets the election timeout that this node advertises.
    pub fn set_election_timeout(&self, timeout: Duration) {
        *self.instance.election_timeout.lock() = timeout;
    }

    fn connection_to(&self, to: NodeId) -> Result<Arc<MemoryConnection>, PeerError> {
        let net = self.shared.net.lock();
        let is_stopped = *self.instance.stopped.borrow();
        let connection = net
            .connection(self.instance.node, to)
            .filter(|_| !is_stopped);
        connection.ok_or(PeerError::NotConnected(to))
    }

    fn check_size(&self, to: NodeId, body: &Bytes) -> Result<(), PeerError> {
        super::check_body_size(&self.shared.limits, to, body)
    }
}

impl Transport for MemoryTransport {
    fn me(&self) -> NodeId {
        self.instance.node
    }

    fn local_health(&self) -> &LocalHealth {
        &self.local_health
    }

    fn serve(&self, service: Service, handler: Arc<dyn Handler>) {
        self.instance.dispatch.serve(service, handler);
    }

    fn request(
        &self,
        to: NodeId,
        service: Service,
        body: Bytes,
        time_limit: Duration,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let queued = self
            .check_size(to, &body)
            .and_then(|()| self.connection_to(to))
            .and_then(|connection| connection.request(service, body, time_limit));

        Box::pin(async move {
            match timeout(time_limit, queued?).await {
                Ok(Ok(response)) => response,
                Ok(Err(_)) | Err(_) => Err(PeerError::Unknown(to)),
            }
        })
    }

    fn notify(&self, to: NodeId, service: Service, body: Bytes) -> Result<(), PeerError> {
        self.check_size(to, &body)?;
        self.connection_to(to)?.send_notification(service, body)
    }

    fn peers(&self) -> watch::Receiver<Vec<Peer>> {
        self.instance.peers.subscribe()
    }

    fn election_timeout(&self, node: NodeId) -> Duration {
        let instance = self.shared.net.lock().instance(node);
        instance.map_or(ELECTION_TIMEOUT, |instance| {
            *instance.election_timeout.lock()
        })
    }
}
