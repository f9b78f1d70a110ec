//! Cluster listener: TLS, the hello exchange and peer validation.
//!
//! An unauthenticated peer can consume one socket and one handshake slot for five seconds.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use rustls::server::Acceptor;
use tokio::{
    io::AsyncWriteExt,
    net::{TcpListener, TcpStream},
    time::{sleep, timeout},
};
use tokio_rustls::{LazyConfigAcceptor, server::TlsStream};
use tracing::{debug, error, warn};

use super::{
    super::{
        join,
        metrics::RejectReason,
        tls::{self, ALPN_JOIN},
    },
    handshake::{self, Hello, Lane, Reply, Versions, Welcome},
    handshake_limits::HandshakePermit,
    serve::InboundSlot,
    shared::{Phase, Shared},
    socket::{self, Socket},
};

/// Pause after a failed accept, usually for lack of file descriptors.
const PAUSE: Duration = Duration::from_millis(100);

/// The reason and message for a rejected connection.
struct Rejection(RejectReason, String);

/// A connection that completed its handshake.
enum Accepted {
    Node(TlsStream<Socket>, Hello),
    Joiner(TlsStream<Socket>),
}

/// Accepts connections until this node stops.
pub(super) async fn listen(shared: Arc<Shared>, listener: TcpListener) {
    let mut phase = shared.phase();
    loop {
        let accepted = tokio::select! {
            _ = phase.wait_for(|phase| *phase != Phase::Running) => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, address)) => match shared.handshakes.try_acquire(address.ip()) {
                Some(place) => {
                    let admitted = admit(Arc::clone(&shared), stream, address, place);
                    drop(tokio::spawn(admitted));
                },
                None => shared.meters.refused(RejectReason::Limit),
            },
            Err(error) => {
                error!(%error, "cannot accept a cluster connection");
                sleep(PAUSE).await;
            },
        }
    }
}

async fn admit(
    shared: Arc<Shared>,
    stream: TcpStream,
    address: SocketAddr,
    place: HandshakePermit,
) {
    socket::prepare(&stream);
    let mut phase = shared.phase();
    let greeted = tokio::select! {
        _ = phase.wait_for(|phase| *phase != Phase::Running) => return,
        greeted = timeout(shared.handshake, Box::pin(accept_handshake(&shared, Socket::new(stream)))) => greeted,
    };
    let late = |_| {
        Err(Rejection(
            RejectReason::Timeout,
            "the handshake timed out".to_owned(),
        ))
    };
    let guest = match greeted.unwrap_or_else(late) {
        Ok(guest) => guest,
        Err(Rejection(refusal, why)) => {
            shared.meters.refused(refusal);
            shared.log_rejection(refusal, address, why);
            return;
        },
    };
    match guest {
        Accepted::Node(stream, hello) => {
            drop(place);
            if hello.lane == Lane::Control {
                return Box::pin(serve(&shared, stream, &hello)).await;
            }
            let runtime = shared.work.clone();
            drop(runtime.spawn(serve_on_work_runtime(shared, stream, hello)));
        },
        // A joining node is unauthenticated, so it keeps its handshake slot.
        Accepted::Joiner(stream) => match shared.joins.get() {
            Some(joins) => Box::pin(join::serve(joins, stream, address)).await,
            None => shared.meters.refused(RejectReason::Rubbish),
        },
    }
}

/// Performs the TLS handshake and validates the hello.
async fn accept_handshake(shared: &Shared, stream: Socket) -> Result<Accepted, Rejection> {
    let tls_failed = |error: io::Error| Rejection(RejectReason::Tls, error.to_string());
    let start = LazyConfigAcceptor::new(Acceptor::default(), stream)
        .await
        .map_err(tls_failed)?;
    let joins = start
        .client_hello()
        .alpn()
        .is_some_and(|mut offered| offered.any(|protocol| protocol == ALPN_JOIN));
    if joins {
        let stream = start
            .into_stream(Arc::clone(&shared.tls_configs().join))
            .await;
        return stream.map(Accepted::Joiner).map_err(tls_failed);
    }
    let mut stream = start
        .into_stream(Arc::clone(&shared.tls_configs().server))
        .await
        .map_err(tls_failed)?;
    let rubbish = |what: String| Rejection(RejectReason::Rubbish, what);
    let packet = handshake::read(&mut stream)
        .await
        .map_err(|error| rubbish(error.to_string()))?
        .ok_or_else(|| rubbish("the peer does not use the cluster link protocol".to_owned()))?;
    let checked = match Versions::peek(&packet).map(|theirs| shared.versions.common(theirs)) {
        Some(Some(_)) => match Hello::decode(packet) {
            Some(hello) => check(shared, &stream, &hello).map(|()| hello),
            None => Err(rubbish(
                "the peer's hello message cannot be decoded".to_owned(),
            )),
        },
        Some(None) => Err(Rejection(
            RejectReason::Version,
            format!(
                "this node supports link protocol versions {} to {}, and the peer supports none of them",
                shared.versions.min, shared.versions.max
            ),
        )),
        None => Err(rubbish("the peer's hello message is too short".to_owned())),
    };
    match checked {
        Ok(hello) => Ok(Accepted::Node(stream, hello)),
        Err(turned) => {
            let reply = Reply::Refused {
                why: turned.1.clone(),
                is_removed: turned.0 == RejectReason::Removed,
            };
            // Sending the reason is best effort.
            drop(handshake::write(&mut stream, &reply.encode()).await);
            drop(stream.shutdown().await);
            Err(turned)
        },
    }
}

/// Checks the peer's cluster, identity and release, and that it dialed the right node.
fn check(shared: &Shared, stream: &TlsStream<Socket>, hello: &Hello) -> Result<(), Rejection> {
    let identity = |why: String| Err(Rejection(RejectReason::Identity, why));
    if hello.cluster != shared.cluster_id {
        let why = format!(
            "the peer belongs to cluster {:?}, but this node belongs to {:?}",
            hello.cluster, shared.cluster_id
        );
        return Err(Rejection(RejectReason::Cluster, why));
    }
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    match tls::extract_node_id(chain, &shared.cluster_id) {
        Err(error) => return identity(format!("the certificate: {error}")),
        Ok(node) if node != hello.from => {
            return identity(format!(
                "the peer claims to be node {}, but its certificate is for node {node}",
                hello.from
            ));
        },
        Ok(_) => {},
    }
    if hello.to != shared.me {
        return identity(format!(
            "the peer expects node {}, but this is node {}",
            hello.to, shared.me
        ));
    }
    if hello.from == shared.me {
        return identity("the peer has this node's own ID".to_owned());
    }
    if shared.banned.read().contains(&hello.from) {
        let why = format!("node {} was removed from the cluster", hello.from);
        return Err(Rejection(RejectReason::Removed, why));
    }
    if let Some(why) = shared.too_old(&hello.software) {
        return Err(Rejection(RejectReason::Version, why));
    }
    Ok(())
}

/// Serves device and user traffic on a runtime separate from Raft heartbeats. See
/// [`super::config::TcpConfig::work`].
async fn serve_on_work_runtime(shared: Arc<Shared>, mut stream: TlsStream<Socket>, hello: Hello) {
    match stream.get_mut().0.move_to_current_runtime() {
        Ok(()) => Box::pin(serve(&shared, stream, &hello)).await,
        Err(error) => debug!(peer = %hello.from, %error, "a peer's connection cannot be moved"),
    }
}

/// Sends the welcome and serves the peer. A peer with a rolled-back disk is accepted too, because
/// [`crate::rollback_guard`] keeps it from voting.
async fn serve(shared: &Arc<Shared>, mut stream: TlsStream<Socket>, hello: &Hello) {
    let welcome = Welcome {
        version: shared.versions.common(hello.versions).unwrap_or_default(),
        boot: shared.boot,
        nonce: shared.nonce,
        window: u32::try_from(shared.limits.requests_max).unwrap_or(u32::MAX),
        software: shared.software.clone(),
    };
    let welcome = Reply::Welcome(welcome).encode();
    let seat = InboundSlot::take(shared, hello.from, hello.lane).await;
    if shared.banned.read().contains(&hello.from) {
        return;
    }
    if handshake::write(&mut stream, &welcome).await.is_err() {
        return;
    }
    shared.handle_hello(hello);
    let end = seat.serve(stream, shared).await;
    debug!(peer = %hello.from, lane = hello.lane.name(), reason = %end, "a peer's connection ended");
}

impl Shared {
    /// Logs a rejection. Those that require a cluster certificate are warnings, with repeats
    /// suppressed. The others are network noise.
    fn log_rejection(&self, refusal: RejectReason, address: SocketAddr, why: String) {
        match refusal {
            RejectReason::Identity
            | RejectReason::Cluster
            | RejectReason::Version
            | RejectReason::Removed
            | RejectReason::Regressed => {
                let words = (address.ip(), why);
                let mut told = self.turned.lock();
                if told.as_ref() != Some(&words) {
                    warn!(%address, reason = words.1, "rejected a cluster connection");
                    *told = Some(words);
                }
            },
            RejectReason::Tls
            | RejectReason::Rubbish
            | RejectReason::Timeout
            | RejectReason::Limit
            | RejectReason::Turned => noise(address, &why),
        }
    }
}

fn noise(address: SocketAddr, why: &str) {
    debug!(%address, reason = why, "a cluster connection failed to open");
}
