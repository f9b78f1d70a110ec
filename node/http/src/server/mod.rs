//! HTTP servers: accept loop, TLS and connection limits.
//!
//! HTTP/1.1 only. HTTP/2 would add its own class of attacks (rapid reset, CONTINUATION floods) and
//! nothing that an AWS client, Prometheus or `curl` on a plain port would use.

pub(crate) mod requester;

use std::{
    convert::Infallible,
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use arc_swap::ArcSwap;
use axum::{Router, body::Body};
use hyper::{Request, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls::{
    RootCertStore, ServerConfig, SupportedProtocolVersion,
    pki_types::{CertificateDer, PrivateKeyDer},
    server::{Acceptor, WebPkiClientVerifier, danger::ClientCertVerifier},
};
use thiserror::Error;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore, watch},
    task::JoinHandle,
    time::{sleep, timeout},
};
use tokio_rustls::LazyConfigAcceptor;
use tower::ServiceExt;
use umbel_core::quota::Quota;
use umbel_pki::ServerTls;
use umbel_services::access::address_key;

use self::{connections::ConnectionTable, write_timeout::WriteTimeout};
use crate::{limits::Limits, metrics as names};

pub(crate) use self::connections::ConnectionHandle;

mod connections;
pub(crate) mod layers;
pub(crate) mod overload;
pub(crate) mod policy;
mod streamed_body;
mod write_timeout;

/// The protocol that AWS clients request on a port shared with MQTT, and plain HTTP.
const ALPN: [&[u8]; 2] = [b"x-amzn-http-ca", b"http/1.1"];
/// Delay after a failed accept, for example when file descriptors are exhausted.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Maximum wait for an evicted connection's slot before another is evicted.
const EVICTION_TIMEOUT: Duration = Duration::from_millis(100);
/// The smallest buffer that hyper accepts.
const BUFFER_BYTES_MIN: usize = 8192;

/// The TLS peer of a connection. Present in the extensions of every request.
#[derive(Clone, Debug)]
pub struct Peer {
    /// The verified chain, leaf first. Empty without TLS or a client certificate.
    pub certificates: Arc<[CertificateDer<'static>]>,
}

/// The client's IP address. Present in the extensions of every request.
#[derive(Clone, Copy, Debug)]
pub struct ClientAddress(pub IpAddr);

/// The purpose of an HTTP listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerRole {
    /// The local API listener.
    Api,
    /// The authenticated HTTPS API listener.
    SecureApi,
    /// The port of cameras.
    Camera,
    /// The AWS data plane.
    Aws,
    /// The certificate service of F2 controllers.
    F2Certificates,
    /// Probes and metrics only.
    Monitoring,
}

impl ListenerRole {
    pub(crate) const fn label(self) -> &'static str {
        match self {
            Self::Api => "api",
            Self::SecureApi => "api_https",
            Self::Camera => "camera",
            Self::Aws => "aws",
            Self::F2Certificates => "f2_certificates",
            Self::Monitoring => "monitoring",
        }
    }
}

/// Failure to build a TLS configuration.
#[derive(Debug, Error)]
pub enum TlsError {
    /// The client CAs are not usable.
    #[error("client authorities: {0}")]
    Authorities(#[from] rustls::server::VerifierBuilderError),
    /// Certificate and key are not usable.
    #[error("server certificate: {0}")]
    Certificate(#[from] rustls::Error),
}

/// Builds TLS for AWS clients. Devices present a certificate from one of these CAs. Clients that
/// sign their requests need none.
pub fn tls(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    authorities: RootCertStore,
) -> Result<Arc<ServerTls>, TlsError> {
    let verifier = umbel_pki::client_verifier(Arc::new(authorities), true)?;
    build_tls((chain, key), verifier, rustls::DEFAULT_VERSIONS, &ALPN)
}

/// Builds TLS for the API. Client certificates are optional, and must be issued by a CA in
/// `devices`.
pub fn api_tls(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    devices: Option<RootCertStore>,
) -> Result<Arc<ServerTls>, TlsError> {
    let verifier = match devices {
        Some(authorities) => umbel_pki::client_verifier(Arc::new(authorities), true)?,
        None => WebPkiClientVerifier::no_client_auth(),
    };
    build_tls(
        (chain, key),
        verifier,
        rustls::DEFAULT_VERSIONS,
        &[b"http/1.1"],
    )
}

/// TLS for cameras, which have no certificate yet.
pub fn camera_tls(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    is_tls12_only: bool,
) -> Result<Arc<ServerTls>, TlsError> {
    let versions: &[_] = if is_tls12_only {
        &[&rustls::version::TLS12]
    } else {
        rustls::DEFAULT_VERSIONS
    };
    build_tls(
        (chain, key),
        WebPkiClientVerifier::no_client_auth(),
        versions,
        &[],
    )
}

fn build_tls(
    (chain, key): (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>),
    verifier: Arc<dyn ClientCertVerifier>,
    versions: &[&'static SupportedProtocolVersion],
    alpn: &[&[u8]],
) -> Result<Arc<ServerTls>, TlsError> {
    ServerTls::new(move |provider| {
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(versions)?
            .with_client_cert_verifier(Arc::clone(&verifier))
            .with_single_cert(chain.clone(), key.clone_key())?;
        config.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
        Ok(config)
    })
}

/// A TLS configuration that can be replaced at runtime. Open connections are unaffected.
#[derive(Clone, Debug)]
pub struct ReloadableTls(Arc<ArcSwap<ServerTls>>);

impl ReloadableTls {
    pub fn new(config: Arc<ServerTls>) -> Self {
        Self(Arc::new(ArcSwap::new(config)))
    }

    /// Uses `config` for all subsequent handshakes.
    pub fn replace(&self, config: Arc<ServerTls>) {
        self.0.store(config);
    }
}

/// A running server.
#[derive(Debug)]
pub struct Server {
    address: SocketAddr,
    stop: watch::Sender<bool>,
    accepting: JoinHandle<()>,
    slots: Arc<Semaphore>,
    slots_max: u32,
}

impl Server {
    /// Serves `router` on `listener` until [`Server::shutdown`].
    pub fn start(
        listener: TcpListener,
        router: Router,
        role: ListenerRole,
        tls: Option<ReloadableTls>,
        limits: &Limits,
    ) -> io::Result<Self> {
        let address = listener.local_addr()?;
        let (stop, stopped) = watch::channel(false);
        let slots_max = u32::try_from(limits.connections_max).unwrap_or(u32::MAX);
        let slots = Arc::new(Semaphore::new(slots_max as usize));
        let door = ListenerState {
            router,
            role,
            tls,
            limits: limits.clone(),
            stopped,
        };
        let accepting = tokio::spawn(accept(listener, Arc::new(door), Arc::clone(&slots)));
        Ok(Self {
            address,
            stop,
            accepting,
            slots,
            slots_max,
        })
    }

    pub const fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Stops accepting and waits up to `grace` for running requests. Returns `true` if all
    /// finished.
    pub async fn shutdown(self, grace: Duration) -> bool {
        self.stop.send_replace(true);
        self.accepting.abort();
        timeout(grace, self.slots.acquire_many(self.slots_max))
            .await
            .is_ok()
    }
}

/// State shared by the connections of a listener.
struct ListenerState {
    router: Router,
    role: ListenerRole,
    tls: Option<ReloadableTls>,
    limits: Limits,
    stopped: watch::Receiver<bool>,
}

async fn accept(listener: TcpListener, door: Arc<ListenerState>, slots: Arc<Semaphore>) {
    let seats = ConnectionTable::default();
    for number in 0_u64.. {
        let (stream, address) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, listener = door.role.label(), "cannot accept a connection");
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            },
        };
        let Some(slot) = acquire_slot(&slots, &seats, door.limits.quotas.connections).await else {
            count_refused(door.role, names::REASON_FULL);
            continue;
        };
        let seat = seats.add(number, &address_key(address.ip()));
        let door = Arc::clone(&door);
        // The task is detached. Releasing the slot signals its end.
        drop(tokio::spawn(async move {
            let _slot = slot;
            tokio::select! {
                () = handle_connection(&door, stream, address, &seat) => {},
                () = seat.evicted() => {},
            }
            seat.unregister();
        }));
    }
}

/// A slot for a new connection. A full listener takes it from a caller that is above its quota.
async fn acquire_slot(
    slots: &Arc<Semaphore>,
    seats: &ConnectionTable,
    quota: usize,
) -> Option<OwnedSemaphorePermit> {
    loop {
        let free = Arc::clone(slots).try_acquire_owned().ok();
        if free.is_some() || !seats.evict(quota).await {
            return free;
        }
        let freed = timeout(EVICTION_TIMEOUT, Arc::clone(slots).acquire_owned());
        if let Ok(slot) = freed.await {
            umbel_actors::metrics::quota_exceeded(Quota::Connections);
            return slot.ok();
        }
    }
}

async fn handle_connection(
    door: &ListenerState,
    stream: TcpStream,
    address: SocketAddr,
    seat: &ConnectionHandle,
) {
    let _open = names::GaugeGuard::new(names::CONNECTIONS, door.role.label());
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "no TCP_NODELAY");
    }
    let Some(tls) = &door.tls else {
        let certificates = Arc::from([]);
        let peer = Peer { certificates };
        return serve_http(door, stream, peer, (ClientAddress(address.ip()), seat)).await;
    };
    let handshake = async {
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let config = tls.0.load().for_client(&start.client_hello());
        start.into_stream(config).await
    };
    match timeout(door.limits.header_timeout, Box::pin(handshake)).await {
        Ok(Ok(stream)) => {
            let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
            let certificates = certificates.iter().cloned().collect();
            serve_http(
                door,
                stream,
                Peer { certificates },
                (ClientAddress(address.ip()), seat),
            )
            .await;
        },
        Ok(Err(error)) => {
            tracing::debug!(%error, %address, "TLS failed");
            count_refused(door.role, names::REASON_TLS);
        },
        Err(_elapsed) => count_refused(door.role, names::REASON_TLS),
    }
}

/// Serves one connection until it closes or the server stops.
async fn serve_http<S>(
    door: &ListenerState,
    stream: S,
    peer: Peer,
    (origin, seat): (ClientAddress, &ConnectionHandle),
) where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let (router, seat) = (door.router.clone(), seat.clone());
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(peer.clone());
        request.extensions_mut().insert(origin);
        request.extensions_mut().insert(seat.clone());
        let router = router.clone();
        async move { Ok::<_, Infallible>(dispatch(router, request).await) }
    });
    let io = TokioIo::new(WriteTimeout::new(stream, door.limits.write_timeout));
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(door.limits.header_timeout)
        .max_buf_size(door.limits.header_bytes_max.max(BUFFER_BYTES_MIN))
        // EST clients based on Cisco's libest match `Content-Type` case-sensitively, and cameras
        // have only seen title case.
        .title_case_headers(matches!(
            door.role,
            ListenerRole::SecureApi | ListenerRole::Camera
        ));
    let mut connection = Box::pin(builder.serve_connection(io, service));
    let stop = wait_for_stop(door.stopped.clone());
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = stop => {
            connection.as_mut().graceful_shutdown();
            connection.await
        },
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "HTTP connection ended early");
        // A timeout is normal: hyper's header timeout also runs on idle keep-alive connections.
        if !error.is_timeout() {
            count_refused(door.role, names::REASON_PROTOCOL);
        }
    }
}

/// Resolves when the server stops. A closed channel means that it is gone already.
async fn wait_for_stop(mut stopped: watch::Receiver<bool>) {
    drop(stopped.wait_for(|stop| *stop).await);
}

async fn dispatch(router: Router, request: Request<Incoming>) -> axum::response::Response {
    match router.oneshot(request.map(Body::new)).await {
        Ok(response) => response,
        Err(never) => match never {},
    }
}

fn count_refused(role: ListenerRole, reason: &'static str) {
    metrics::counter!(names::CONNECTIONS_REFUSED, "listener" => role.label(), "reason" => reason)
        .increment(1);
}
