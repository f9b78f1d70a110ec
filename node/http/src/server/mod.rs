//! Servers: a listener, a router and the bounds between them and the world.
//!
//! HTTP/1.1 only. HTTP/2 would bring its own class of attacks (rapid reset, CONTINUATION floods) and nothing
//! that an AWS client, Prometheus or `curl` on a plain port would use.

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
use umbel_services::access::of_address;

use self::{connections::Seats, write_timeout::Patience};
use crate::{limits::Limits, metrics as names};

pub(crate) use self::connections::Seat;

mod connections;
pub(crate) mod layers;
pub(crate) mod policy;
mod streamed_body;
mod write_timeout;

/// What AWS clients ask for on a port that also speaks MQTT, and plain HTTP.
const ALPN: [&[u8]; 2] = [b"x-amzn-http-ca", b"http/1.1"];
/// A fresh accept after one that failed, for example for want of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How long a new connection waits for the slot of an evicted one, before another is evicted.
const EVICTION_TIMEOUT: Duration = Duration::from_millis(100);
/// hyper cannot do with a smaller buffer.
const BUFFER_BYTES_MIN: usize = 8192;

/// Who is at the other end of a connection. In the extensions of every request.
#[derive(Clone, Debug)]
pub struct Peer {
    /// What it proved with its certificate, leaf first; empty without TLS or certificate.
    pub certificates: Arc<[CertificateDer<'static>]>,
}

/// The address at the other end. In the extensions of every request.
#[derive(Clone, Copy, Debug)]
pub struct Origin(pub IpAddr);

/// Which server this is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Our API on this machine.
    Api,
    /// Our API for those who say who they are.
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

impl Role {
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

/// Why TLS cannot be set up.
#[derive(Debug, Error)]
pub enum TlsError {
    /// The client authorities are not usable.
    #[error("client authorities: {0}")]
    Authorities(#[from] rustls::server::VerifierBuilderError),
    /// Certificate and key are not usable.
    #[error("server certificate: {0}")]
    Certificate(#[from] rustls::Error),
}

/// TLS for AWS clients: a device shows a certificate of one of these authorities, and who signs its requests needs none.
pub fn tls(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    authorities: RootCertStore,
) -> Result<Arc<ServerTls>, TlsError> {
    let verifier = umbel_pki::client_verifier(Arc::new(authorities), true)?;
    offer((chain, key), verifier, rustls::DEFAULT_VERSIONS, &ALPN)
}

/// TLS for our API: browsers and programs need no certificate; a device may show the one that an authority of `devices`
/// signed.
pub fn api_tls(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    devices: Option<RootCertStore>,
) -> Result<Arc<ServerTls>, TlsError> {
    let verifier = match devices {
        Some(authorities) => umbel_pki::client_verifier(Arc::new(authorities), true)?,
        None => WebPkiClientVerifier::no_client_auth(),
    };
    offer(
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
    offer(
        (chain, key),
        WebPkiClientVerifier::no_client_auth(),
        versions,
        &[],
    )
}

fn offer(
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

/// What a server offers, replaceable while it runs. Connections keep what they were opened with.
#[derive(Clone, Debug)]
pub struct TlsSwitch(Arc<ArcSwap<ServerTls>>);

impl TlsSwitch {
    /// Offers `config` from the start.
    pub fn new(config: Arc<ServerTls>) -> Self {
        Self(Arc::new(ArcSwap::new(config)))
    }

    /// Offers `config` from the next handshake on.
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
        role: Role,
        tls: Option<TlsSwitch>,
        limits: &Limits,
    ) -> io::Result<Self> {
        let address = listener.local_addr()?;
        let (stop, stopped) = watch::channel(false);
        let slots_max = u32::try_from(limits.connections_max).unwrap_or(u32::MAX);
        let slots = Arc::new(Semaphore::new(slots_max as usize));
        let door = Door {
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

    /// Where it listens.
    pub const fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Accepts nothing more, lets running requests end, and after `grace` leaves those that did not. Returns
    /// whether all ended.
    pub async fn shutdown(self, grace: Duration) -> bool {
        self.stop.send_replace(true);
        self.accepting.abort();
        timeout(grace, self.slots.acquire_many(self.slots_max))
            .await
            .is_ok()
    }
}

/// What a connection task needs.
struct Door {
    router: Router,
    role: Role,
    tls: Option<TlsSwitch>,
    limits: Limits,
    stopped: watch::Receiver<bool>,
}

async fn accept(listener: TcpListener, door: Arc<Door>, slots: Arc<Semaphore>) {
    let seats = Seats::default();
    for number in 0_u64.. {
        let (stream, address) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, listener = door.role.label(), "cannot accept a connection");
                sleep(ACCEPT_PAUSE).await;
                continue;
            },
        };
        let Some(slot) = slot(&slots, &seats, door.limits.quotas.connections).await else {
            refused(door.role, names::REASON_FULL);
            continue;
        };
        let seat = seats.add(number, &of_address(address.ip()));
        let door = Arc::clone(&door);
        // Detached: the slot tells when it is over.
        drop(tokio::spawn(async move {
            let _slot = slot;
            tokio::select! {
                () = connection(&door, stream, address, &seat) => {},
                () = seat.evicted() => {},
            }
            seat.leave();
        }));
    }
}

/// A slot for a new connection. A full listener takes it from a caller that is above its quota.
async fn slot(slots: &Arc<Semaphore>, seats: &Seats, quota: usize) -> Option<OwnedSemaphorePermit> {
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

async fn connection(door: &Door, stream: TcpStream, address: SocketAddr, seat: &Seat) {
    let _open = names::Open::new(names::CONNECTIONS, door.role.label());
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "no TCP_NODELAY");
    }
    let Some(tls) = &door.tls else {
        let certificates = Arc::from([]);
        let peer = Peer { certificates };
        return exchange(door, stream, peer, (Origin(address.ip()), seat)).await;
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
            exchange(
                door,
                stream,
                Peer { certificates },
                (Origin(address.ip()), seat),
            )
            .await;
        },
        Ok(Err(error)) => {
            tracing::debug!(%error, %address, "TLS failed");
            refused(door.role, names::REASON_TLS);
        },
        Err(_elapsed) => refused(door.role, names::REASON_TLS),
    }
}

/// Requests and answers over one connection, until either side or the server has enough.
async fn exchange<S>(door: &Door, stream: S, peer: Peer, (origin, seat): (Origin, &Seat))
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let (router, seat) = (door.router.clone(), seat.clone());
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(peer.clone());
        request.extensions_mut().insert(origin);
        request.extensions_mut().insert(seat.clone());
        let router = router.clone();
        async move { Ok::<_, Infallible>(answer(router, request).await) }
    });
    let io = TokioIo::new(Patience::new(stream, door.limits.write_timeout));
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(door.limits.header_timeout)
        .max_buf_size(door.limits.header_bytes_max.max(BUFFER_BYTES_MIN))
        // EST clients of Cisco's libest know `Content-Type` by its capitals only, and cameras have seen no other.
        .title_case_headers(matches!(door.role, Role::SecureApi | Role::Camera));
    let mut connection = Box::pin(builder.serve_connection(io, service));
    let stop = stop(door.stopped.clone());
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = stop => {
            connection.as_mut().graceful_shutdown();
            connection.await
        },
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "HTTP connection ended early");
        // Clients keep connections for later, and hyper's time for headers runs between requests, too.
        if !error.is_timeout() {
            refused(door.role, names::REASON_PROTOCOL);
        }
    }
}

/// Resolves when the server stops. A closed channel means that it is gone already.
async fn stop(mut stopped: watch::Receiver<bool>) {
    drop(stopped.wait_for(|stop| *stop).await);
}

async fn answer(router: Router, request: Request<Incoming>) -> axum::response::Response {
    match router.oneshot(request.map(Body::new)).await {
        Ok(response) => response,
        Err(never) => match never {},
    }
}

fn refused(role: Role, reason: &'static str) {
    metrics::counter!(names::CONNECTIONS_REFUSED, "listener" => role.label(), "reason" => reason)
        .increment(1);
}
