//! TLS: what a listener offers, and how one handshake is bounded.

mod record_size;

use std::{fmt, sync::Arc};

use arc_swap::ArcSwap;
use rustls::{
    RootCertStore, ServerConfig,
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer},
    server::{Acceptor, WebPkiClientVerifier},
};
use thiserror::Error;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::Semaphore,
    time::timeout,
};
use tokio_rustls::{LazyConfigAcceptor, StartHandshake, server::TlsStream};
use umbel_pki::ServerTls;

use self::record_size::Recorded;
use crate::limits::Limits;

/// Names by which MQTT is asked for in a handshake: AWS's clients on port 443, and everybody else.
const ALPN_MQTT: [&[u8]; 2] = [b"x-amzn-mqtt-ca", b"mqtt"];
/// And by which the HTTP below WebSocket is.
const ALPN_HTTP: [&[u8]; 1] = [b"http/1.1"];

/// Which certificates clients have to show.
#[derive(Clone, Debug)]
pub enum ClientCertificates {
    /// None is asked for.
    None,
    /// One may be shown, and has to be good if it is.
    Optional(Arc<RootCertStore>),
    /// One has to be shown.
    Required(Arc<RootCertStore>),
}

/// What runs inside TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Inside {
    /// MQTT itself.
    Mqtt,
    /// HTTP that becomes WebSocket.
    WebSocket,
}

/// Why a TLS configuration is unusable.
#[derive(Debug, Error)]
pub enum TlsConfigError {
    /// Certificate and key do not fit, or are not supported.
    #[error("certificate or key is not usable")]
    Certificate(#[source] rustls::Error),
    /// The authorities for client certificates are not usable.
    #[error("client certificate authorities are not usable")]
    ClientAuthorities(#[source] rustls::server::VerifierBuilderError),
    /// No ticket keys could be made.
    #[error("cannot generate session ticket keys")]
    Tickets(#[source] rustls::Error),
}

/// Builds what a listener offers: TLS 1.3 and the authenticated ciphers of 1.2, sessions that resume. A session that
/// resumes brings the certificates of its first handshake, unchecked: see
/// [`Authenticator`](crate::authenticate::Authenticator).
pub fn server_config(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    clients: ClientCertificates,
    inside: Inside,
) -> Result<Arc<ServerTls>, TlsConfigError> {
    let verifier = match clients {
        ClientCertificates::None => Ok(WebPkiClientVerifier::no_client_auth()),
        ClientCertificates::Optional(roots) => umbel_pki::client_verifier(roots, true),
        ClientCertificates::Required(roots) => umbel_pki::client_verifier(roots, false),
    };
    let verifier = verifier.map_err(TlsConfigError::ClientAuthorities)?;
    let names: &[&[u8]] = match inside {
        Inside::Mqtt => &ALPN_MQTT,
        Inside::WebSocket => &ALPN_HTTP,
    };
    ServerTls::new(move |provider| {
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(TlsConfigError::Certificate)?
            .with_client_cert_verifier(Arc::clone(&verifier))
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(TlsConfigError::Certificate)?;
        config.alpn_protocols = names.iter().map(|name| name.to_vec()).collect();
        // Tickets make a reconnecting fleet cost a third; one is enough, as a connection lives long.
        config.ticketer = ring::Ticketer::new().map_err(TlsConfigError::Tickets)?;
        config.send_tls13_tickets = 1;
        Ok(config)
    })
}

/// What a record takes beside its payload, as rustls counts it.
const RECORD_HEADER_BYTES: usize = 5;
/// Longest payload of a record (RFC 8446, 5.1). A client may name a larger one, which only says that it has no limit.
const PAYLOAD_BYTES_MAX: usize = 16_384;

/// What a listener offers, replaceable while it runs. Connections keep what they were opened with.
#[derive(Clone)]
pub struct TlsHandle(Arc<ArcSwap<ServerTls>>);

impl TlsHandle {
    /// Offers `config` from the start.
    pub fn new(config: Arc<ServerTls>) -> Self {
        Self(Arc::new(ArcSwap::new(config)))
    }

    /// Offers `config` from the next handshake on.
    pub fn replace(&self, config: Arc<ServerTls>) {
        self.0.store(config);
    }
}

impl fmt::Debug for TlsHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TlsHandle")
    }
}

/// Why a handshake failed.
#[derive(Debug, Error)]
pub(crate) enum HandshakeError {
    #[error("tls handshake failed: {0}")]
    Tls(std::io::Error),
    #[error("tls handshake timed out")]
    Timeout,
    #[error("stopping")]
    Stopping,
}

/// Runs one handshake. Records have payloads of at most `record_bytes_max`, or what the client asks for if that is less.
///
/// Reading the client's first message costs nothing and holds nothing. What follows computes, so it takes one of the
/// permits; a client that lets us wait keeps its permit for `handshake_hold` only, then goes on without one.
pub(crate) async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
    mut stream: S,
    (handle, record_bytes_max): (&TlsHandle, Option<usize>),
    permits: &Semaphore,
    limits: &Limits,
) -> Result<TlsStream<S>, HandshakeError> {
    let handshake = async {
        let recorded = Recorded::new(&mut stream);
        let start = LazyConfigAcceptor::new(Acceptor::default(), recorded)
            .await
            .map_err(HandshakeError::Tls)?;
        let asked = record_size::asked(&start.io.seen);
        let accepted = start.accepted;
        let start = StartHandshake::from_parts(accepted, stream);
        let mut config = handle.0.load().for_client(&start.client_hello());
        if let Some(payload) = asked.into_iter().chain(record_bytes_max).min() {
            Arc::make_mut(&mut config).max_fragment_size =
                Some(payload.min(PAYLOAD_BYTES_MAX) + RECORD_HEADER_BYTES);
        }
        // An error means that the semaphore is closed.
        let permit = permits
            .acquire()
            .await
            .ok()
            .ok_or(HandshakeError::Stopping)?;
        let mut finish = std::pin::pin!(start.into_stream(config));
        let first = timeout(limits.handshake_hold, finish.as_mut()).await;
        drop(permit);
        match first {
            Ok(done) => done.map_err(HandshakeError::Tls),
            Err(_) => finish.await.map_err(HandshakeError::Tls),
        }
    };
    timeout(limits.handshake_timeout, handshake)
        .await
        .unwrap_or(Err(HandshakeError::Timeout))
}
