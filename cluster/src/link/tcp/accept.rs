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
            Ok((stream, address)) => match shared.handshake_limits.try_acquire(address.ip()) {
                Some(permit) => {
                    let admission = admit(Arc::clone(&shared), stream, address, permit);
                    drop(tokio::spawn(admission));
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
    permit: HandshakePermit,
) {
    socket::prepare(&stream);
    let mut phase = shared.phase();
    let handshake = tokio::select! {
        _ = phase.wait_for(|phase| *phase != Phase::Running) => return,
        greeted = timeout(shared.handshake_timeout, Box::pin(accept_handshake(&shared, Socket::new(stream)))) => greeted,
    };

    let timed_out = |_| {
        Err(Rejection(
            RejectReason::Timeout,
            "the handshake timed out".to_owned(),
        ))
    };
    let accepted = match handshake.unwrap_or_else(timed_out) {
        Ok(accepted) => accepted,
        Err(Rejection(reason, detail)) => {
            shared.meters.refused(reason);
            shared.log_rejection(reason, address, detail);
            return;
        },
    };

    match accepted {
        Accepted::Node(stream, hello) => {
            drop(permit);
            if hello.lane == Lane::Control {
                return Box::pin(serve(&shared, stream, &hello)).await;
            }
            let runtime = shared.work_runtime.clone();
            drop(runtime.spawn(serve_on_work_runtime(shared, stream, hello)));
        },
        // A joining node is unauthenticated, so it keeps its handshake slot.
        Accepted::Joiner(stream) => match shared.on_join.get() {
            Some(on_join) => Box::pin(join::serve(on_join, stream, address)).await,
            None => shared.meters.refused(RejectReason::Rubbish),
        },
    }
}

/// Performs the TLS handshake and validates the hello.
async fn accept_handshake(shared: &Shared, stream: Socket) -> Result<Accepted, Rejection> {
    let tls_rejection = |error: io::Error| Rejection(RejectReason::Tls, error.to_string());
    let handshake_start = LazyConfigAcceptor::new(Acceptor::default(), stream)
        .await
        .map_err(tls_rejection)?;

    let is_join = handshake_start
        .client_hello()
        .alpn()
        .is_some_and(|mut offered| offered.any(|protocol| protocol == ALPN_JOIN));
    if is_join {
        let stream = handshake_start
            .into_stream(Arc::clone(&shared.tls_configs().join))
            .await;
        return stream.map(Accepted::Joiner).map_err(tls_rejection);
    }

    let mut stream = handshake_start
        .into_stream(Arc::clone(&shared.tls_configs().server))
        .await
        .map_err(tls_rejection)?;
    let malformed = |detail: String| Rejection(RejectReason::Rubbish, detail);
    let packet = handshake::read(&mut stream)
        .await
        .map_err(|error| malformed(error.to_string()))?
        .ok_or_else(|| malformed("the peer does not use the cluster link protocol".to_owned()))?;

    let result = match Versions::peek(&packet)
        .map(|peer_versions| shared.versions.negotiate(peer_versions))
    {
        Some(Some(_)) => match Hello::decode(packet) {
            Some(hello) => validate_hello(shared, &stream, &hello).map(|()| hello),
            None => Err(malformed(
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
        None => Err(malformed(
            "the peer's hello message is too short".to_owned(),
        )),
    };

    match result {
        Ok(hello) => Ok(Accepted::Node(stream, hello)),
        Err(rejection) => {
            let reply = Reply::Refused {
                reason: rejection.1.clone(),
                is_removed: rejection.0 == RejectReason::Removed,
            };
            // Sending the reason is best effort.
            drop(handshake::write(&mut stream, &reply.encode()).await);
            drop(stream.shutdown().await);
            Err(rejection)
        },
    }
}

/// Checks the peer's cluster, identity and release, and that it dialed the right node.
fn validate_hello(
    shared: &Shared,
    stream: &TlsStream<Socket>,
    hello: &Hello,
) -> Result<(), Rejection> {
    let reject_identity = |reason: String| Err(Rejection(RejectReason::Identity, reason));
    if hello.cluster_id != shared.cluster_id {
        let reason = format!(
            "the peer belongs to cluster {:?}, but this node belongs to {:?}",
            hello.cluster_id, shared.cluster_id
        );
        return Err(Rejection(RejectReason::Cluster, reason));
    }

    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    match tls::extract_node_id(chain, &shared.cluster_id) {
        Err(error) => return reject_identity(format!("the certificate: {error}")),
        Ok(node) if node != hello.from => {
            return reject_identity(format!(
                "the peer claims to be node {}, but its certificate is for node {node}",
                hello.from
            ));
        },
        Ok(_) => {},
    }

    if hello.to != shared.node_id {
        return reject_identity(format!(
            "the peer expects node {}, but this is node {}",
            hello.to, shared.node_id
        ));
    }
    if hello.from == shared.node_id {
        return reject_identity("the peer has this node's own ID".to_owned());
    }

    if shared.banned.read().contains(&hello.from) {
        let reason = format!("node {} was removed from the cluster", hello.from);
        return Err(Rejection(RejectReason::Removed, reason));
    }
    if let Some(reason) = shared.release_rejection(&hello.software_version) {
        return Err(Rejection(RejectReason::Version, reason));
    }
    Ok(())
}

/// Serves device and user traffic on a runtime separate from Raft heartbeats. See
/// [`super::config::TcpConfig::work_runtime`].
async fn serve_on_work_runtime(shared: Arc<Shared>, mut stream: TlsStream<Socket>, hello: Hello) {
    match stream.get_mut().0.move_to_current_runtime() {
        Ok(()) => Box::pin(serve(&shared, stream, &hello)).await,
        Err(error) => debug!(peer = %hello.from, %error, "a peer's connection cannot be moved"),
    }
}

/// Sends the welcome and serves the peer. A peer with a rolled-back disk is accepted too, because
/// [`crate::rollback_guard`] keeps it from voting.
async fn serve(shared: &Arc<Shared>, mut stream: TlsStream<Socket>, hello: &Hello) {
    let hello_reply = Welcome {
        version: shared
            .versions
            .negotiate(hello.versions)
            .unwrap_or_default(),
        boot: shared.boot,
        nonce: shared.nonce,
        requests_max: u32::try_from(shared.limits.requests_max).unwrap_or(u32::MAX),
        software_version: shared.software_version.clone(),
    };
    let hello_reply = Reply::Welcome(hello_reply).encode();

    let slot = InboundSlot::acquire(shared, hello.from, hello.lane).await;
    if shared.banned.read().contains(&hello.from) {
        return;
    }
    if handshake::write(&mut stream, &hello_reply).await.is_err() {
        return;
    }

    shared.handle_hello(hello);
    let close_reason = slot.serve(stream, shared).await;
    debug!(peer = %hello.from, lane = hello.lane.name(), reason = %close_reason, "a peer's connection ended");
}

impl Shared {
    /// Logs a rejection. Those that require a cluster certificate are warnings, with repeats
    /// suppressed. The others are network noise.
    fn log_rejection(&self, reason: RejectReason, address: SocketAddr, detail: String) {
        match reason {
            RejectReason::Identity
            | RejectReason::Cluster
            | RejectReason::Version
            | RejectReason::Removed
            | RejectReason::Regressed => {
                let entry = (address.ip(), detail);
                let mut last_logged = self.last_rejection.lock();
                if last_logged.as_ref() != Some(&entry) {
                    warn!(%address, reason = entry.1, "rejected a cluster connection");
                    *last_logged = Some(entry);
                }
            },
            RejectReason::Tls
            | RejectReason::Rubbish
            | RejectReason::Timeout
            | RejectReason::Limit
            | RejectReason::Turned => log_open_failure(address, &detail),
        }
    }
}

fn log_open_failure(address: SocketAddr, reason: &str) {
    debug!(%address, reason = reason, "a cluster connection failed to open");
}
