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

use axum::{
    Router,
    body::{Body, HttpBody as _},
};
use futures_util::future::OptionFuture;
use hyper::{Request, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use rustls::pki_types::CertificateDer;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch},
    task::JoinHandle,
    time::{sleep, timeout},
};
use tokio_rustls::server::TlsStream;
use tower::ServiceExt;
use umbel_core::{overload::Cause, quota::Quota, supervision::critical};

use umbel_services::access::address_key;

use self::{
    connections::ConnectionTable,
    handshake::TlsHandshakes,
    write_timeout::{Socket, WriteTimeout},
};
use crate::{limits::Limits, metrics as names};

pub(crate) use self::connections::ConnectionHandle;
pub use self::tls::{ReloadableTls, TlsError, any_issuer_tls, api_tls, camera_tls, tls};

pub(crate) mod body;
mod connections;
mod handshake;
pub(crate) mod layers;
pub(crate) mod overload;
pub(crate) mod policy;
mod read_allowance;
mod streamed_body;
mod tls;
mod write_timeout;

/// Delay after a failed accept, for example when file descriptors are exhausted.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Maximum wait for an evicted connection's slot before another is evicted.
const EVICTION_TIMEOUT: Duration = Duration::from_millis(100);
/// The smallest buffer that hyper accepts.
const BUFFER_BYTES_MIN: usize = 8192;

/// The TLS peer of a connection. Present in the extensions of every request.
#[derive(Clone, Debug)]
pub struct Peer {
    /// The chain, leaf first. Empty without TLS or a client certificate. It is verified, except on an AWS listener of a node that
    /// accepts registered certificates.
    pub certificates: Arc<[CertificateDer<'static>]>,
    pub address: IpAddr,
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

/// A connection whose TLS handshake is complete, and the client's address.
pub type SharedConnection = (TlsStream<TcpStream>, SocketAddr);

struct Source {
    /// `None` on the port of an MQTT listener.
    listener: Option<TcpListener>,
    /// Connections that have completed their handshake and sent a request.
    ready_connections: mpsc::Receiver<SharedConnection>,
}

enum Accepted {
    Tcp(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl Source {
    /// Returns the next connection that needs a slot.
    async fn accept(
        &mut self,
        tls: Option<&Arc<TlsHandshakes>>,
    ) -> io::Result<(Accepted, SocketAddr)> {
        loop {
            let socket = OptionFuture::from(self.listener.as_ref().map(TcpListener::accept));
            let (stream, address) = tokio::select! {
                biased;
                Some((stream, address)) = self.ready_connections.recv() => return Ok((Accepted::Tls(Box::new(stream)), address)),
                Some(accepted) = socket => accepted?,
                else => std::future::pending().await,
            };
            if let Err(error) = stream.set_nodelay(true) {
                tracing::debug!(%error, "no TCP_NODELAY");
            }

            let spawned = match tls {
                Some(tls) => tls.try_spawn(stream, address),
                None => Err(stream),
            };
            if let Err(stream) = spawned {
                return Ok((Accepted::Tcp(stream), address));
            }
        }
    }
}

/// A running server.
#[derive(Debug)]
pub struct Server {
    address: SocketAddr,
    stop: watch::Sender<bool>,
    accept_task: JoinHandle<()>,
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
        let (sender, ready_connections) = mpsc::channel(1);
        let tls = tls.map(|tls| TlsHandshakes::new(tls, role, limits, sender));
        let source = Source {
            listener: Some(listener),
            ready_connections,
        };
        Ok(Self::spawn(source, address, router, role, tls, limits))
    }

    /// Serves the AWS API on the port of an MQTT listener.
    pub fn start_shared(
        connections: mpsc::Receiver<SharedConnection>,
        address: SocketAddr,
        router: Router,
        limits: &Limits,
    ) -> Self {
        let source = Source {
            listener: None,
            ready_connections: connections,
        };
        Self::spawn(source, address, router, ListenerRole::Aws, None, limits)
    }

    fn spawn(
        source: Source,
        address: SocketAddr,
        router: Router,
        role: ListenerRole,
        tls: Option<Arc<TlsHandshakes>>,
        limits: &Limits,
    ) -> Self {
        let (stop, stopped) = watch::channel(false);
        let slots_max = u32::try_from(limits.connections_max).unwrap_or(u32::MAX);
        let slots = Arc::new(Semaphore::new(slots_max as usize));

        let state = ListenerState {
            router,
            role,
            tls,
            limits: limits.clone(),
            stopped,
        };
        let accept_task = tokio::spawn(critical(
            "http_listener",
            accept(source, Arc::new(state), Arc::clone(&slots)),
        ));

        Self {
            address,
            stop,
            accept_task,
            slots,
            slots_max,
        }
    }

    pub const fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Stops accepting and waits up to `grace_period` for running requests. Returns `true` if all
    /// finished.
    pub async fn shutdown(self, grace_period: Duration) -> bool {
        self.stop.send_replace(true);
        self.accept_task.abort();
        // The port is free once the task has ended.
        drop(self.accept_task.await);
        timeout(grace_period, self.slots.acquire_many(self.slots_max))
            .await
            .is_ok()
    }
}

/// State shared by the connections of a listener.
struct ListenerState {
    router: Router,
    role: ListenerRole,
    tls: Option<Arc<TlsHandshakes>>,
    limits: Limits,
    stopped: watch::Receiver<bool>,
}

async fn accept(mut source: Source, state: Arc<ListenerState>, slots: Arc<Semaphore>) {
    let connections = ConnectionTable::default();
    for connection_id in 0..=u64::MAX {
        let (stream, address) = match source.accept(state.tls.as_ref()).await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, listener = state.role.label(), "cannot accept a connection");
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            },
        };

        let Some(slot) = acquire_slot(&slots, &connections, state.limits.quotas.connections).await
        else {
            count_refused(state.role, names::REASON_FULL);
            state.limits.shedder.record(Cause::HttpLimit, 1);
            continue;
        };

        let handle = connections.add(connection_id, &address_key(address.ip()));
        handle.hold(slot);
        let state = Arc::clone(&state);
        // The task is detached. Releasing the slot signals its end.
        drop(tokio::spawn(async move {
            tokio::select! {
                () = handle_connection(&state, stream, address, &handle) => {},
                () = handle.evicted() => {},
            }
            handle.unregister();
        }));
    }
}

/// A slot for a new connection. A full listener takes it from a caller that is above its quota,
/// or else from a stalled or idle connection.
async fn acquire_slot(
    slots: &Arc<Semaphore>,
    connections: &ConnectionTable,
    quota: usize,
) -> Option<OwnedSemaphorePermit> {
    loop {
        let permit = Arc::clone(slots).try_acquire_owned().ok();
        if permit.is_some() {
            return permit;
        }

        let is_over_quota = connections.evict(quota).await;
        if !is_over_quota && !connections.evict_stalled() && !connections.retire_idle().await {
            return None;
        }

        let acquisition = timeout(EVICTION_TIMEOUT, Arc::clone(slots).acquire_owned());
        if let Ok(slot) = acquisition.await {
            if is_over_quota {
                umbel_actors::metrics::quota_exceeded(Quota::Connections);
            }
            return slot.ok();
        }
    }
}

async fn handle_connection(
    state: &ListenerState,
    stream: Accepted,
    address: SocketAddr,
    handle: &ConnectionHandle,
) {
    let _gauge = names::GaugeGuard::new(names::CONNECTIONS, state.role.label());
    let client_address = ClientAddress(address.ip());
    let stream = match stream {
        Accepted::Tcp(stream) => stream,
        Accepted::Tls(stream) => return serve_tls(state, stream, client_address, handle).await,
    };

    let Some(tls) = &state.tls else {
        let certificates = Arc::from([]);
        let peer = Peer {
            certificates,
            address: address.ip(),
        };
        return serve_http(state, stream, peer, client_address, handle).await;
    };
    if let Some(stream) = tls.run(stream, address).await {
        serve_tls(state, Box::new(stream), client_address, handle).await;
    }
}

async fn serve_tls(
    state: &ListenerState,
    stream: Box<TlsStream<TcpStream>>,
    client_address: ClientAddress,
    handle: &ConnectionHandle,
) {
    let certificates = stream
        .get_ref()
        .1
        .peer_certificates()
        .filter(|chain| state.tls.as_ref().is_none_or(|tls| tls.keeps_chain(chain)))
        .unwrap_or_default()
        .into();
    serve_http(
        state,
        stream,
        Peer {
            certificates,
            address: client_address.0,
        },
        client_address,
        handle,
    )
    .await;
}

/// Serves one connection until it closes or the server stops.
async fn serve_http<S>(
    state: &ListenerState,
    stream: S,
    peer: Peer,
    client_address: ClientAddress,
    handle: &ConnectionHandle,
) where
    S: Socket + Send + 'static,
{
    let router = state.router.clone();
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(peer.clone());
        request.extensions_mut().insert(client_address);
        request.extensions_mut().insert(handle.clone());
        let router = router.clone();
        async move {
            handle.set_idle(false);
            let response = dispatch(router, request).await;
            // A streamed response keeps its connection busy.
            handle.set_idle(response.body().size_hint().exact().is_some());
            Ok::<_, Infallible>(response)
        }
    });

    let allowance = handle.read_allowance();
    let io = TokioIo::new(WriteTimeout::new(
        stream,
        state.limits.write_timeout,
        allowance.clone(),
    ));
    let mut builder = http1::Builder::new();
    builder
        .timer(allowance.clone())
        .header_read_timeout(state.limits.header_timeout)
        .max_buf_size(state.limits.header_bytes_max.max(BUFFER_BYTES_MIN))
        // EST clients based on Cisco's libest match `Content-Type` case-sensitively, and cameras
        // have only seen title case.
        .title_case_headers(matches!(
            state.role,
            ListenerRole::SecureApi | ListenerRole::Camera
        ));

    let mut connection = Box::pin(builder.serve_connection(io, service));
    let stop = async {
        tokio::select! {
            () = wait_for_stop(state.stopped.clone()) => {},
            () = handle.retired() => {},
        }
    };
    let result = tokio::select! {
        ended = connection.as_mut() => ended,
        () = stop => {
            connection.as_mut().graceful_shutdown();
            connection.await
        },
    };

    if let Err(error) = result {
        tracing::debug!(%error, "HTTP connection ended early");
        // A timeout is normal: hyper's header timeout also runs on idle keep-alive connections.
        if !error.is_timeout() {
            count_refused(state.role, names::REASON_PROTOCOL);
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
