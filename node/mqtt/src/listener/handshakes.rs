//! The handshakes that turn an accepted socket into a connection.

mod shared_port;

use std::{fmt, net::SocketAddr, sync::Arc};

use rustls::pki_types::CertificateDer;
use tokio::{net::TcpStream, sync::OwnedSemaphorePermit, time::timeout};
use tokio_rustls::server::TlsStream;

use super::{
    accept::{AcceptLoop, AcceptedSocket, UNKNOWN_ADDRESS},
    config::TransportConfig,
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

const TOO_MANY: &str = "too many connections are waiting to send CONNECT";

/// An accepted socket that is still in its handshakes.
struct PendingConnection<G> {
    listener: ListenerId,
    transport: Transport,
    address: SocketAddr,
    /// See [`Peer::server_address`].
    server_address: Option<SocketAddr>,
    context: Arc<ServerContext<G>>,
    half_open: HalfOpenSlot,
    handshake_guard: OpeningGuard<G>,
    upgrade: Option<Arc<UpgradeRequest>>,
}

/// Counted as opening until dropped.
struct OpeningGuard<G> {
    context: Arc<ServerContext<G>>,
    transport: Transport,
}

impl<G> OpeningGuard<G> {
    fn new(context: Arc<ServerContext<G>>, transport: Transport) -> Self {
        if let Some(gauge) = context.counters.connections(transport, false) {
            gauge.increment(1.0);
        }
        Self { context, transport }
    }
}

impl<G> Drop for OpeningGuard<G> {
    fn drop(&mut self) {
        if let Some(gauge) = self.context.counters.connections(self.transport, false) {
            gauge.decrement(1.0);
        }
    }
}

impl<G: Admission> AcceptLoop<G> {
    /// Starts the handshakes of a socket in a new task.
    pub(super) fn admit_socket(&self, socket: AcceptedSocket<TcpStream>) {
        let Some(mut pending) = self.reserve_half_open(socket.address) else {
            return;
        };
        // Acknowledgments are small and latency sensitive. A dead socket fails on the next read.
        let _is_set = socket.stream.set_nodelay(true);
        let server_address = socket.stream.local_addr().ok();
        pending.server_address = server_address
            .map(|address| SocketAddr::new(address.ip().to_canonical(), address.port()));
        self.start(socket.stream, pending, socket.permit);
    }

    /// Like [`Self::admit_socket`], for any stream of a TCP or TLS listener.
    pub(super) fn admit_stream<S: Stream>(&self, socket: AcceptedSocket<S>) {
        if let Some(pending) = self.reserve_half_open(socket.address) {
            self.start_tcp_or_tls(socket.stream, pending, socket.permit);
        }
    }

    fn reserve_half_open(&self, address: SocketAddr) -> Option<PendingConnection<G>> {
        let context = &self.context;
        // Behind a load balancer, the source address is unknown until the PROXY header is read.
        let source = (!self.config.proxy_protocol).then(|| address.ip());
        let Some(half_open) = context.half_open.admit(source) else {
            context.record_refusal(Refusal::HalfOpenLimit, address.ip(), &TOO_MANY);
            return None;
        };

        let transport = self.config.transport.transport();
        Some(PendingConnection {
            listener: self.config.id.clone(),
            transport,
            address,
            server_address: None,
            context: Arc::clone(context),
            half_open,
            handshake_guard: OpeningGuard::new(Arc::clone(context), transport),
            upgrade: None,
        })
    }

    fn start_tcp_or_tls<S: Stream>(
        &self,
        stream: S,
        pending: PendingConnection<G>,
        permit: OwnedSemaphorePermit,
    ) {
        let is_proxied = self.config.proxy_protocol;
        let record_limit = self.config.tls_record_bytes_max;

        if let TransportConfig::Tls(tls_handle) = self.config.transport.clone() {
            self.spawn(permit, async move {
                let (stream, pending) = pending.read_proxy_header(stream, is_proxied).await?;
                let (stream, pending) = pending
                    .accept_tls(stream, &tls_handle, record_limit)
                    .await?;
                let certificates = certificates_of(&stream);
                pending.open(stream, certificates).await
            });
        } else {
            self.spawn(permit, async move {
                let (stream, pending) = pending.read_proxy_header(stream, is_proxied).await?;
                pending.open(stream, None).await
            });
        }
    }

    fn start(
        &self,
        stream: TcpStream,
        pending: PendingConnection<G>,
        permit: OwnedSemaphorePermit,
    ) {
        let is_proxied = self.config.proxy_protocol;
        let record_limit = self.config.tls_record_bytes_max;

        match self.config.transport.clone() {
            TransportConfig::Tcp | TransportConfig::Tls(_) => {
                self.start_tcp_or_tls(stream, pending, permit);
            },
            TransportConfig::Shared(tls_handle, origins, https_sender) => {
                let tasks = self.tasks.clone();
                self.tasks.spawn(Box::pin(async move {
                    let (stream, pending) = pending.read_proxy_header(stream, is_proxied).await?;
                    let (stream, pending) = pending
                        .accept_tls(stream, &tls_handle, record_limit)
                        .await?;
                    Box::pin(pending.dispatch(stream, origins, https_sender, &tasks, permit)).await
                }));
            },
            TransportConfig::Ws(origins) => self.spawn(permit, async move {
                let (stream, pending) = pending.read_proxy_header(stream, is_proxied).await?;
                let (stream, pending) = pending.accept_websocket(stream, &origins).await?;
                pending.open(stream, None).await
            }),
            TransportConfig::Wss(tls_handle, origins) => self.spawn(permit, async move {
                let (stream, pending) = pending.read_proxy_header(stream, is_proxied).await?;
                let (stream, pending) = pending
                    .accept_tls(stream, &tls_handle, record_limit)
                    .await?;
                let certificates = certificates_of(&stream);
                let (stream, pending) = pending.accept_websocket(stream, &origins).await?;
                pending.open(stream, certificates).await
            }),
        }
    }

    /// Spawns the connection's task, which holds the permit of the connection limit.
    fn spawn<S: Stream>(
        &self,
        permit: OwnedSemaphorePermit,
        handshake: impl Future<Output = Option<Connection<S, G>>> + Send + 'static,
    ) {
        self.tasks
            .spawn(ConnectionTask::new(Box::pin(handshake), permit));
    }
}

type Step<S, G> = Option<(S, PendingConnection<G>)>;

impl<G: Admission> PendingConnection<G> {
    /// Reads the client's address from the PROXY header.
    async fn read_proxy_header<S: Stream>(mut self, mut stream: S, is_proxied: bool) -> Step<S, G> {
        if !is_proxied {
            return Some((stream, self));
        }

        let time_limit = self.context.limits.handshake_timeout;
        let header = self
            .unless_evicted(Box::pin(timeout(
                time_limit,
                proxy::read_header(&mut stream),
            )))
            .await?;

        match header {
            Ok(Ok(Header::Proxied { source, target })) => {
                self.address = source;
                self.server_address = Some(target);
                if self.half_open.move_to(source.ip()).is_none() {
                    return self.reject_connection(Refusal::HalfOpenLimit, &TOO_MANY);
                }
            },
            // Do not use the load balancer's address, which may have more permissions.
            Ok(Ok(Header::Unknown)) => self.address = SocketAddr::new(UNKNOWN_ADDRESS, 0),
            Ok(Ok(Header::Local)) => {},
            Ok(Err(error)) => return self.reject_connection(Refusal::ProxyHeader, &error),
            Err(elapsed) => return self.reject_connection(Refusal::Timeout, &elapsed),
        }
        Some((stream, self))
    }

    async fn accept_tls<S: Stream>(
        mut self,
        stream: S,
        tls_handle: &TlsHandle,
        record_limit: Option<usize>,
    ) -> Step<TlsStream<S>, G> {
        let context = Arc::clone(&self.context);
        let idle_timer = self.half_open.timer.clone();
        let handshake = Box::pin(tls::accept(
            stream,
            tls_handle,
            record_limit,
            &context.handshake_limiter,
            &idle_timer,
            || context.admission.has_backlog(),
            &context.limits,
        ));

        match self.unless_evicted(handshake).await? {
            Ok(stream) => {
                idle_timer.restart();
                Some((stream, self))
            },
            Err(error @ HandshakeError::Timeout) => {
                self.reject_connection(Refusal::Timeout, &error)
            },
            Err(error @ HandshakeError::Overloaded) => {
                self.reject_connection(Refusal::QueueTimeout, &error)
            },
            Err(error @ HandshakeError::Abandoned) => {
                self.reject_connection(Refusal::Abandoned, &error)
            },
            Err(error) => self.reject_connection(Refusal::TlsHandshake, &error),
        }
    }

    async fn accept_websocket<S: Stream>(
        mut self,
        stream: S,
        origins: &Origins,
    ) -> Step<WebSocketBytes<S>, G> {
        let context = Arc::clone(&self.context);
        let listener = self.listener.clone();
        let mut upgrade = None;
        let check_upgrade = |request| {
            context
                .admission
                .check_upgrade(&listener, upgrade.insert(Arc::new(request)))
        };
        let handshake = Box::pin(websocket::accept(
            stream,
            origins,
            &context.limits,
            check_upgrade,
        ));

        match self.unless_evicted(handshake).await? {
            Ok((stream, forwarded_ip)) => {
                self.upgrade = upgrade;
                // Clients behind a local reverse proxy must not count as local.
                if let Some(forwarded_ip) = forwarded_ip.filter(|_| self.address.ip().is_loopback())
                {
                    self.address = SocketAddr::new(forwarded_ip, 0);
                }
                Some((stream, self))
            },
            Err(error @ UpgradeError::Timeout) => self.reject_connection(Refusal::Timeout, &error),
            Err(error) => self.reject_connection(Refusal::WebSocketHandshake, &error),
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
            server_address,
            context,
            half_open,
            handshake_guard,
            upgrade,
        } = self;

        let peer = Peer {
            address,
            server_address,
            listener,
            transport,
            certificates,
            upgrade,
        };

        let connection = open(stream, peer, context, half_open).await;
        drop(handshake_guard);
        connection
    }

    /// Runs a handshake step, unless the half-open connection is evicted first.
    async fn unless_evicted<T>(&mut self, step: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = step => return Some(done),
            _ = &mut self.half_open.evicted => {},
        }
        self.reject_connection(Refusal::HalfOpenEvicted, &"within a handshake")
    }

    fn reject_connection<T>(&self, reason: Refusal, detail: &dyn fmt::Display) -> Option<T> {
        self.context
            .record_refusal(reason, self.address.ip(), detail);
        None
    }
}

fn certificates_of<S>(stream: &TlsStream<S>) -> Option<Arc<[CertificateDer<'static>]>> {
    stream.get_ref().1.peer_certificates().map(Arc::from)
}
