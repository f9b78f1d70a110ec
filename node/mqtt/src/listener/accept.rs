//! The accept loop, and the handshakes that turn a socket into a connection.

mod shared_port;

use std::{
    fmt,
    fs::File,
    future::Future,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use futures_util::FutureExt as _;
use rustls::pki_types::CertificateDer;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::OwnedSemaphorePermit,
    task::coop::{consume_budget, unconstrained},
    time::{Instant, sleep, timeout},
};
use tokio_rustls::server::TlsStream;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use umbel_core::{
    backoff::{Backoff, Jitter},
    overload::LOW_MEMORY,
};

use super::{
    coalescing::{COALESCE_DELAY, Coalescing},
    config::{ListenerConfig, TransportConfig},
    half_open::HalfOpenSlot,
};
use crate::{
    connection::{Connection, ConnectionTask, Stream, open},
    driver::Admission,
    edge::ServerContext,
    peer::{ListenerId, Peer, Transport, UpgradeRequest},
    refusal::Refusal,
    transport::{
        proxy::{self, Header},
        tls::{self, HandshakeError, TlsHandle},
        websocket::{self, Origins, UpgradeError, WebSocketBytes},
    },
};

/// Pauses after `accept` fails.
const BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(10),
    max: Duration::from_secs(1),
    jitter: Jitter::None,
};

/// Placeholder for an unknown client address.
const UNKNOWN_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

const TOO_MANY: &str = "too many connections are waiting to send CONNECT";

pub(super) struct AcceptLoop<G> {
    pub(super) config: ListenerConfig,
    pub(super) edge: Arc<ServerContext<G>>,
    pub(super) tasks: TaskTracker,
    pub(super) stop: CancellationToken,
}

/// An accepted socket that is still in its handshakes.
struct PendingConnection<G> {
    listener: ListenerId,
    transport: Transport,
    address: SocketAddr,
    /// See [`Peer::target`].
    target: Option<SocketAddr>,
    edge: Arc<ServerContext<G>>,
    admitted: HalfOpenSlot,
    opening: Opening<G>,
    upgrade: Option<Arc<UpgradeRequest>>,
}

/// Counted as opening until dropped.
struct Opening<G> {
    edge: Arc<ServerContext<G>>,
    transport: Transport,
}

impl<G> Opening<G> {
    fn new(edge: Arc<ServerContext<G>>, transport: Transport) -> Self {
        if let Some(gauge) = edge.counters.connections(transport, false) {
            gauge.increment(1.0);
        }
        Self { edge, transport }
    }
}

impl<G> Drop for Opening<G> {
    fn drop(&mut self) {
        if let Some(gauge) = self.edge.counters.connections(self.transport, false) {
            gauge.decrement(1.0);
        }
    }
}

impl<G: Admission> AcceptLoop<G> {
    /// Accepts until stopped.
    pub(super) async fn run(self, listener: TcpListener) {
        let mut reserve = SpareDescriptor::new();
        let mut failures = 0;
        let mut coalescing = Coalescing::new(Instant::now());
        loop {
            let accepted = tokio::select! {
                biased;
                () = self.stop.cancelled() => return,
                accepted = next(&listener, &mut coalescing) => accepted,
            };
            match accepted {
                Ok((stream, address)) => {
                    failures = 0;
                    coalescing.accepted();
                    self.admit(stream, address);
                },
                Err(error) => {
                    if is_connection_error(&error) {
                        continue;
                    }
                    if is_exhausted(&error) {
                        self.edge.counters.accept_exhausted.increment(1);
                        for _ in 0..reserve.refuse_some(&listener) {
                            self.edge
                                .record_refusal(Refusal::NoFiles, UNKNOWN_ADDRESS, &error);
                        }
                    } else {
                        tracing::warn!(%error, listener = %self.config.id, "cannot accept a connection");
                    }
                    // The error persists until file descriptors are freed. Without a delay, this
                    // loop would spin.
                    tokio::select! {
                        () = self.stop.cancelled() => return,
                        () = sleep(BACKOFF.delay(failures, 0)) => {},
                    }
                    failures += 1;
                },
            }
        }
    }

    fn admit(&self, stream: TcpStream, address: SocketAddr) {
        let edge = &self.edge;
        let address = SocketAddr::new(address.ip().to_canonical(), address.port());
        if edge.admission.sheds_connection() {
            edge.record_refusal(Refusal::Busy, address.ip(), &LOW_MEMORY);
            return;
        }
        let Ok(permit) = Arc::clone(&edge.connections).try_acquire_owned() else {
            edge.record_refusal(
                Refusal::ConnectionLimit,
                address.ip(),
                &edge.limits.connections_max,
            );
            return;
        };
        // Behind a load balancer, the source address is unknown until the PROXY header is read.
        let source = (!self.config.proxy_protocol).then(|| address.ip());
        let Some(admitted) = edge.half_open.admit(source, edge.now()) else {
            edge.record_refusal(Refusal::HalfOpenLimit, address.ip(), &TOO_MANY);
            return;
        };
        // Acknowledgments are small and latency sensitive. A dead socket fails on the next read.
        let _is_set = stream.set_nodelay(true);
        let transport = self.config.wire.transport();
        let arrival = PendingConnection {
            listener: self.config.id.clone(),
            transport,
            address,
            target: stream
                .local_addr()
                .ok()
                .map(|at| SocketAddr::new(at.ip().to_canonical(), at.port())),
            edge: Arc::clone(edge),
            admitted,
            opening: Opening::new(Arc::clone(edge), transport),
            upgrade: None,
        };
        self.start(stream, arrival, permit);
    }

    fn start(
        &self,
        stream: TcpStream,
        arrival: PendingConnection<G>,
        permit: OwnedSemaphorePermit,
    ) {
        let is_proxied = self.config.proxy_protocol;
        let record = self.config.tls_record_bytes_max;
        match self.config.wire.clone() {
            TransportConfig::Tcp => self.spawn(permit, async move {
                let (stream, arrival) = arrival.read_proxy_header(stream, is_proxied).await?;
                arrival.open(stream, None).await
            }),
            TransportConfig::Tls(handle) => self.spawn(permit, async move {
                let (stream, arrival) = arrival.read_proxy_header(stream, is_proxied).await?;
                let (stream, arrival) = arrival.accept_tls(stream, (&handle, record)).await?;
                let certificates = certificates_of(&stream);
                arrival.open(stream, certificates).await
            }),
            TransportConfig::Shared(handle, origins, https) => {
                let tasks = self.tasks.clone();
                self.tasks.spawn(Box::pin(async move {
                    let (stream, arrival) = arrival.read_proxy_header(stream, is_proxied).await?;
                    let (stream, arrival) = arrival.accept_tls(stream, (&handle, record)).await?;
                    Box::pin(arrival.dispatch(stream, (origins, https), (&tasks, permit))).await
                }));
            },
            TransportConfig::Ws(origins) => self.spawn(permit, async move {
                let (stream, arrival) = arrival.read_proxy_header(stream, is_proxied).await?;
                let (stream, arrival) = arrival.accept_websocket(stream, &origins).await?;
                arrival.open(stream, None).await
            }),
            TransportConfig::Wss(handle, origins) => self.spawn(permit, async move {
                let (stream, arrival) = arrival.read_proxy_header(stream, is_proxied).await?;
                let (stream, arrival) = arrival.accept_tls(stream, (&handle, record)).await?;
                let certificates = certificates_of(&stream);
                let (stream, arrival) = arrival.accept_websocket(stream, &origins).await?;
                arrival.open(stream, certificates).await
            }),
        }
    }

    /// Spawns the connection's task, which holds the permit of the connection limit.
    fn spawn<S: Stream>(
        &self,
        permit: OwnedSemaphorePermit,
        opening: impl Future<Output = Option<Connection<S, G>>> + Send + 'static,
    ) {
        self.tasks
            .spawn(ConnectionTask::new(Box::pin(opening), permit));
    }
}

/// Accepts the next connection. During a storm, waits briefly so that connections are accepted in
/// batches.
async fn next(
    listener: &TcpListener,
    coalescing: &mut Coalescing,
) -> io::Result<(TcpStream, SocketAddr)> {
    // With an exhausted cooperative budget, the queue would appear empty.
    consume_budget().await;
    if let Some(accepted) = unconstrained(listener.accept()).now_or_never() {
        return accepted;
    }
    while coalescing.should_wait(Instant::now()) {
        sleep(COALESCE_DELAY).await;
        if let Some(accepted) = listener.accept().now_or_never() {
            return accepted;
        }
    }
    listener.accept().await
}

type Step<S, G> = Option<(S, PendingConnection<G>)>;

impl<G: Admission> PendingConnection<G> {
    /// Reads the client's address from the PROXY header.
    async fn read_proxy_header(
        mut self,
        mut stream: TcpStream,
        is_proxied: bool,
    ) -> Step<TcpStream, G> {
        if !is_proxied {
            return Some((stream, self));
        }
        let limit = self.edge.limits.handshake_timeout;
        let header = self
            .unless_evicted(Box::pin(timeout(limit, proxy::read_header(&mut stream))))
            .await?;
        match header {
            Ok(Ok(Header::Proxied { source, target })) => {
                self.address = source;
                self.target = Some(target);
                if self
                    .admitted
                    .move_to(source.ip(), self.edge.now())
                    .is_none()
                {
                    return self.refused(Refusal::HalfOpenLimit, &TOO_MANY);
                }
            },
            // Do not use the load balancer's address, which may have more permissions.
            Ok(Ok(Header::Unknown)) => self.address = SocketAddr::new(UNKNOWN_ADDRESS, 0),
            Ok(Ok(Header::Local)) => {},
            Ok(Err(error)) => return self.refused(Refusal::ProxyHeader, &error),
            Err(elapsed) => return self.refused(Refusal::Timeout, &elapsed),
        }
        Some((stream, self))
    }

    async fn accept_tls<S: Stream>(
        mut self,
        stream: S,
        offer: (&TlsHandle, Option<usize>),
    ) -> Step<TlsStream<S>, G> {
        let edge = Arc::clone(&self.edge);
        let handshake = Box::pin(tls::accept(stream, offer, &edge.handshakes, &edge.limits));
        match self.unless_evicted(handshake).await? {
            Ok(stream) => {
                self.admitted.renew(edge.now());
                Some((stream, self))
            },
            Err(error @ HandshakeError::Timeout) => self.refused(Refusal::Timeout, &error),
            Err(error) => self.refused(Refusal::TlsHandshake, &error),
        }
    }

    async fn accept_websocket<S: Stream>(
        mut self,
        stream: S,
        origins: &Origins,
    ) -> Step<WebSocketBytes<S>, G> {
        let edge = Arc::clone(&self.edge);
        let (listener, mut upgrade) = (self.listener.clone(), None);
        let check = |request| {
            edge.admission
                .check_upgrade(&listener, upgrade.insert(Arc::new(request)))
        };
        let handshake = Box::pin(websocket::accept(stream, origins, &edge.limits, check));
        match self.unless_evicted(handshake).await? {
            Ok((stream, client)) => {
                self.upgrade = upgrade;
                // Clients behind a local reverse proxy must not count as local.
                if let Some(client) = client.filter(|_| self.address.ip().is_loopback()) {
                    self.address = SocketAddr::new(client, 0);
                }
                Some((stream, self))
            },
            Err(error @ UpgradeError::Timeout) => self.refused(Refusal::Timeout, &error),
            Err(error) => self.refused(Refusal::WebSocketHandshake, &error),
        }
    }

    async fn open<S: Stream>(
        self,
        stream: S,
        certificates: Option<Arc<[CertificateDer<'static>]>>,
    ) -> Option<Connection<S, G>> {
        let Self {
            listener,
            transport,
            address,
            target,
            edge,
            admitted,
            opening,
            upgrade,
        } = self;
        let peer = Peer {
            address,
            target,
            listener,
            transport,
            certificates,
            upgrade,
        };
        let connection = open(stream, peer, edge, admitted).await;
        drop(opening);
        connection
    }

    /// Runs a handshake step, unless the half-open connection is evicted first.
    async fn unless_evicted<T>(&mut self, step: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = step => return Some(done),
            _ = &mut self.admitted.evicted => {},
        }
        self.refused(Refusal::HalfOpenEvicted, &"within a handshake")
    }

    fn refused<T>(&self, refusal: Refusal, detail: &dyn fmt::Display) -> Option<T> {
        self.edge.record_refusal(refusal, self.address.ip(), detail);
        None
    }
}

fn certificates_of<S>(stream: &TlsStream<S>) -> Option<Arc<[CertificateDer<'static>]>> {
    stream.get_ref().1.peer_certificates().map(Arc::from)
}

/// A spare file descriptor. When none are left, closing it allows queued connections to be accepted
/// and closed, so that clients get an error instead of hanging.
struct SpareDescriptor(Option<File>);

impl SpareDescriptor {
    /// Maximum connections rejected before the next pause.
    const REFUSED_MAX: usize = 32;

    fn new() -> Self {
        Self(File::open("/dev/null").ok())
    }

    /// Accepts and closes some queued connections. Returns their number.
    fn refuse_some(&mut self, listener: &TcpListener) -> usize {
        self.0 = None;
        let mut cx = Context::from_waker(Waker::noop());
        let accepted = std::iter::from_fn(|| match listener.poll_accept(&mut cx) {
            Poll::Ready(Ok((stream, _))) => {
                drop(stream);
                Some(())
            },
            Poll::Ready(Err(_)) | Poll::Pending => None,
        });
        let refused = accepted.take(Self::REFUSED_MAX).count();
        *self = Self::new();
        refused
    }
}

/// The process or the system has no file or memory left for a connection.
fn is_exhausted(error: &io::Error) -> bool {
    // EMFILE, ENFILE, ENOBUFS, ENOMEM
    matches!(error.raw_os_error(), Some(24 | 23 | 105 | 12))
}

/// The connection ended before it was accepted; the next one may be fine.
fn is_connection_error(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionRefused
            | io::ErrorKind::Interrupted
    )
}
