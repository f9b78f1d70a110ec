//! The link over TCP and mutual TLS.
//!
//! Every node dials every other and sends its requests on its own connections, three for each peer ([`handshake::Lane`]): a
//! large body waits for nothing that is urgent, and the other way round. Answers come back on the connection that asked.
//! So each direction is judged by the node that uses it.
//!
//! * [`handshake`]: the first words; [`frame`]: what follows; [`conn`]: reading and writing them.
//! * [`outbox`]: what waits to be written and who waits for answers; all bounds of the sender.
//! * [`connect`], [`dial`], [`peer`], [`failure_detector`]: this node's own connections, and what it thinks of a peer;
//!   [`discovery`]: where a peer is that none of its addresses leads to.
//! * [`accept`], [`handshake_limits`], [`serve`]: connections of others, and what they ask.

mod accept;
mod config;
mod conn;
mod connect;
mod dial;
mod discovery;
mod failure_detector;
mod frame;
mod handshake;
mod handshake_limits;
mod outbox;
mod peer;
mod serve;
mod shared;
mod socket;
#[cfg(test)]
pub(super) mod tests;

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use tokio::{net::TcpListener, sync::watch, time::timeout};
use umbel_core::{cluster::Release, ids::NodeId};
use umbel_storage::{PeerError, nodes::Peer};

pub use self::config::{LinkError, TcpConfig};
use self::{
    frame::Frame,
    handshake::{Lane, VERSIONS, Versions},
    peer::Remote,
    serve::Served,
    shared::{Phase, Shared},
};
use super::{
    BoxFuture, ELECTION_TIMEOUT, Handler, Service, Transport,
    join::Joins,
    metrics::Refusal,
    tls::{Credentials, CredentialsError},
};
use crate::LocalHealth;

/// How long a farewell may take.
const FAREWELL: Duration = Duration::from_millis(250);
/// How long this node's own tasks may take to end.
const ENDING: Duration = Duration::from_secs(2);

/// Speaks to other nodes over TCP.
pub struct TcpTransport {
    shared: Arc<Shared>,
    address: SocketAddr,
}

impl TcpTransport {
    /// Listens, and serves who comes; dials nobody before [`TcpTransport::set_address_book`].
    ///
    /// Boxed, so that the tasks it spawns are compiled once, in this crate.
    pub fn start(config: TcpConfig) -> BoxFuture<'static, Result<Arc<Self>, LinkError>> {
        Box::pin(async move { Self::start_speaking(config, VERSIONS).await })
    }

    async fn start_speaking(config: TcpConfig, versions: Versions) -> Result<Arc<Self>, LinkError> {
        let address = config.bind;
        let bound = |source| LinkError::Bind { address, source };
        let seeds = config.seeds.clone();
        let shared = Arc::new(Shared::new(config, versions)?);
        let listener = TcpListener::bind(address).await.map_err(bound)?;
        let address = listener.local_addr().map_err(bound)?;
        drop(tokio::spawn(accept::listen(Arc::clone(&shared), listener)));
        drop(tokio::spawn(Arc::clone(&shared).publish()));
        if !seeds.is_empty() {
            drop(tokio::spawn(discovery::seek(Arc::clone(&shared), seeds)));
        }
        Ok(Arc::new(Self { shared, address }))
    }

    /// Where it listens.
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Who belongs to the cluster, and where each is to be found (`host:port`, tried in this order, resolved each time).
    /// Who is not named any more is left alone; this node itself is passed over.
    pub fn set_address_book(&self, book: &BTreeMap<NodeId, Vec<String>>) {
        if *self.shared.phase.borrow() != Phase::Running {
            return;
        }
        let mut known = self.shared.book.write();
        let banned = self.shared.banned.read();
        let belongs = |node: &NodeId| *node != self.shared.me && !banned.contains(node);
        known.retain(|node, remote| {
            let stays = book.contains_key(node) && belongs(node);
            if !stays {
                remote.leave("the node's address is no longer known");
            }
            stays
        });
        for (node, addresses) in book.iter().filter(|(node, _)| belongs(node)) {
            if let Some(remote) = known.get(node) {
                remote.moved(addresses);
                continue;
            }
            let changed = Arc::clone(&self.shared.changed);
            let remote = Remote::new(*node, addresses.clone(), changed);
            known.insert(*node, Arc::clone(&remote));
            let kept = dial::keep(Arc::clone(&self.shared), remote);
            drop(self.shared.home.spawn(kept));
        }
        self.shared.changed.notify_one();
    }

    /// A node was removed from the cluster: its connections end, and none of it is accepted again.
    pub fn removed(&self, node: NodeId) {
        self.shared.banned.write().insert(node);
        self.shared.election_timeouts.write().remove(&node);
        let known = self.shared.book.write().remove(&node);
        if let Some(remote) = known {
            remote.leave("the node was removed");
        }
        let served = self.shared.served.lock();
        for (_, served) in served.iter().filter(|((from, _), _)| *from == node) {
            served.conn.cut("the node was removed");
        }
        self.shared.changed.notify_one();
    }

    /// Where others reach this node: said to each that is called from now on. Only for those who understand it.
    pub fn set_address(&self, address: Option<SocketAddr>) {
        *self.shared.address.write() = address;
    }

    /// Shows other certificates from the next connection on. Those that are there go on, also when the certificate that opened
    /// them has ended.
    pub fn set_credentials(&self, credentials: &Credentials) -> Result<(), CredentialsError> {
        self.shared.show(credentials)
    }

    /// Which release a node needs at least. One that comes with an older one is turned away, and told why.
    pub fn set_oldest_release(&self, oldest: Release) {
        *self.shared.oldest_release.write() = oldest;
    }

    /// Whether a peer has said that this node was removed from the cluster, and who. Never turns back: numbers are not used
    /// again.
    pub fn told_removed(&self) -> watch::Receiver<Option<NodeId>> {
        self.shared.removed.subscribe()
    }

    /// Gives those who want to become nodes somebody to talk to. Only the first call counts.
    pub fn serve_join(&self, joins: Joins) {
        self.shared.joins.get_or_init(|| joins);
    }

    /// How many connections, own and others', came to nothing for this reason.
    pub fn refusals(&self, reason: Refusal) -> u64 {
        self.shared.meters.refusals(reason)
    }

    /// Says farewell to every peer, closes everything, and waits until it is closed.
    pub async fn shutdown(&self) {
        let shared = &self.shared;
        shared.phase.send_replace(Phase::Leaving);
        let remotes: Vec<Arc<Remote>> = shared.book.read().values().map(Arc::clone).collect();
        for conn in remotes.iter().flat_map(|remote| remote.conns()) {
            conn.outbox.signal(Frame::Goaway("stopping".to_owned()));
        }
        let served: Vec<Arc<Served>> = shared.served.lock().values().map(Arc::clone).collect();
        for served in served {
            let goaway = Frame::Goaway("stopping".to_owned());
            served.conn.outbox.signal(goaway);
        }
        drop(timeout(FAREWELL, shared.phase.closed()).await);
        shared.phase.send_replace(Phase::Over);
        drop(timeout(ENDING, shared.phase.closed()).await);
    }
}

impl Drop for TcpTransport {
    fn drop(&mut self) {
        self.shared.phase.send_replace(Phase::Over);
    }
}

impl Transport for TcpTransport {
    fn me(&self) -> NodeId {
        self.shared.me
    }

    fn serve(&self, service: Service, handler: Arc<dyn Handler>) {
        self.shared.dispatch.serve(service, handler);
    }

    fn request(
        &self,
        to: NodeId,
        service: Service,
        body: Bytes,
        within: Duration,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let queued = super::fits(&self.shared.limits, to, &body)
            .and_then(|()| self.shared.remote(to)?.conn(Lane::of(service)))
            .and_then(|conn| {
                let ticket = conn.outbox.request(service, body, within)?;
                Ok((conn, ticket))
            });
        Box::pin(async move {
            let (conn, ticket) = queued?;
            conn.outbox.wait(ticket, within).await
        })
    }

    fn notify(&self, to: NodeId, service: Service, body: Bytes) -> Result<(), PeerError> {
        super::fits(&self.shared.limits, to, &body)?;
        let conn = self.shared.remote(to)?.conn(Lane::of(service))?;
        conn.outbox.notice(service, body)
    }

    fn peers(&self) -> watch::Receiver<Vec<Peer>> {
        self.shared.peers.subscribe()
    }

    fn election_timeout(&self, of: NodeId) -> Duration {
        let said = self.shared.election_timeouts.read().get(&of).copied();
        said.unwrap_or(ELECTION_TIMEOUT)
    }

    fn local_health(&self) -> &LocalHealth {
        &self.shared.local_health
    }

    fn calls(&self, from: NodeId) -> u64 {
        self.shared.remote(from).map_or(0, |peer| peer.calls())
    }

    fn watch_closely(&self, is_needed: bool) {
        let was_needed = self.shared.is_watchful.swap(is_needed, Ordering::Relaxed);
        if is_needed && !was_needed {
            let book = self.shared.book.read();
            book.values().for_each(|peer| peer.roused.notify_one());
        }
    }
}
