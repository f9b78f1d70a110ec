//! TLS configuration of listeners, and handshake limits.

mod limiter;
mod record_size;

use std::{fmt, sync::Arc};

use arc_swap::ArcSwap;
use rustls::{
    RootCertStore, ServerConfig,
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer},
    server::{Acceptor, ClientHello, WebPkiClientVerifier},
};
use thiserror::Error;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::timeout,
};
use tokio_rustls::{LazyConfigAcceptor, StartHandshake, server::TlsStream};
use umbel_pki::ServerTls;

pub use self::limiter::HandshakeLimiter;
use self::record_size::RecordingStream;
use crate::{connection::Stream, limits::Limits, listener::IdleTimer};

/// ALPN names for MQTT: the one that AWS clients use on port 443, and the standard one.
const ALPN_MQTT: [&[u8]; 2] = [b"x-amzn-mqtt-ca", b"mqtt"];
/// ALPN name for WebSocket listeners.
const ALPN_HTTP: [&[u8]; 1] = [b"http/1.1"];

/// On a shared port, clients that offer one of these names present a certificate.
const ALPN_WITH_CERTIFICATE: [&[u8]; 2] = [b"x-amzn-mqtt-ca", b"x-amzn-http-ca"];

/// The client certificate requirement of a listener.
#[derive(Clone, Debug)]
pub enum ClientCertificates {
    None,
    /// A certificate is optional, but must be valid if presented.
    Optional(Arc<RootCertStore>),
    Required(Arc<RootCertStore>),
    /// A certificate is required, and the authenticator decides whether to trust it.
    AnyIssuer(Arc<RootCertStore>),
}

/// The protocol inside TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApplicationProtocol {
    Mqtt,
    /// HTTP with an upgrade to WebSocket.
    WebSocket,
    /// MQTT or HTTPS on a shared port.
    SharedWithCertificate,
    /// MQTT, WebSocket or HTTPS on a shared port.
    SharedWithoutCertificate,
}

#[derive(Debug, Error)]
pub enum TlsConfigError {
    /// The certificate and key do not match, or are not supported.
    #[error("certificate or key is not usable")]
    Certificate(#[source] rustls::Error),
    /// The CAs for client certificates are not usable.
    #[error("client certificate authorities are not usable")]
    ClientAuthorities(#[source] rustls::server::VerifierBuilderError),
    /// No ticket keys could be made.
    #[error("cannot generate session ticket keys")]
    Tickets(#[source] rustls::Error),
}

/// Builds a listener's configuration: TLS 1.3, the AEAD ciphers of TLS 1.2, and session resumption.
/// A resumed session carries the certificates of its first handshake without verifying them again.
/// See [`Authenticator`](crate::authenticate::Authenticator).
pub fn server_config(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    client_certificates: ClientCertificates,
    protocol: ApplicationProtocol,
) -> Result<Arc<ServerTls>, TlsConfigError> {
    let verifier = match client_certificates {
        ClientCertificates::None => Ok(WebPkiClientVerifier::no_client_auth()),
        ClientCertificates::Optional(roots) => umbel_pki::client_verifier(roots, true),
        ClientCertificates::Required(roots) => umbel_pki::client_verifier(roots, false),
        ClientCertificates::AnyIssuer(roots) => umbel_pki::any_issuer_verifier(roots, false),
    };
    let verifier = verifier.map_err(TlsConfigError::ClientAuthorities)?;

    let alpn_names: &[&[u8]] = match protocol {
        ApplicationProtocol::Mqtt => &ALPN_MQTT,
        ApplicationProtocol::WebSocket => &ALPN_HTTP,
        ApplicationProtocol::SharedWithCertificate => &ALPN_WITH_CERTIFICATE,
        ApplicationProtocol::SharedWithoutCertificate => &[b"mqtt", b"http/1.1"],
    };

    ServerTls::new(move |provider| {
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(TlsConfigError::Certificate)?
            .with_client_cert_verifier(Arc::clone(&verifier))
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(TlsConfigError::Certificate)?;
        config.alpn_protocols = alpn_names.iter().map(|name| name.to_vec()).collect();

        // Tickets cut the cost of a reconnect to a third. One is enough, because connections are
        // long-lived.
        config.ticketer = ring::Ticketer::new().map_err(TlsConfigError::Tickets)?;
        config.send_tls13_tickets = 1;
        Ok(config)
    })
}

/// Record overhead that rustls includes in its fragment size.
const RECORD_HEADER_BYTES: usize = 5;
/// Maximum record payload (RFC 8446, 5.1). A larger value from a client means no limit.
const PAYLOAD_BYTES_MAX: usize = 16_384;

/// A listener's reloadable TLS configuration. Open connections keep their original one.
#[derive(Clone)]
pub struct TlsHandle {
    config: Arc<ArcSwap<ServerTls>>,
    client_auth_config: Option<Arc<ArcSwap<ServerTls>>>,
}

impl TlsHandle {
    pub fn new(config: Arc<ServerTls>) -> Self {
        Self {
            config: Arc::new(ArcSwap::new(config)),
            client_auth_config: None,
        }
    }

    /// Uses `other` for clients whose ALPN name announces a certificate.
    #[must_use]
    pub fn shared_with(self, other: Self) -> Self {
        Self {
            client_auth_config: Some(other.config),
            ..self
        }
    }

    fn for_client(&self, hello: &ClientHello<'_>) -> Arc<ServerConfig> {
        let offers_certificate_alpn = || {
            hello
                .alpn()
                .into_iter()
                .flatten()
                .any(|name| ALPN_WITH_CERTIFICATE.contains(&name))
        };
        self.client_auth_config
            .as_ref()
            .filter(|_| offers_certificate_alpn())
            .unwrap_or(&self.config)
            .load()
            .for_client(hello)
    }

    /// Uses `config` for all subsequent handshakes.
    pub fn replace(&self, config: Arc<ServerTls>) {
        self.config.store(config);
    }
}

impl fmt::Debug for TlsHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TlsHandle")
    }
}

#[derive(Debug, Error)]
pub enum HandshakeError {
    #[error("tls handshake failed: {0}")]
    Tls(std::io::Error),
    #[error("tls handshake timed out")]
    Timeout,
    #[error("the client left during the tls handshake")]
    Abandoned,
    #[error("too many tls handshakes are waiting")]
    Overloaded,
}

/// Reads the `ClientHello` and selects the configuration. Record payloads are limited to `record_bytes_max`, or to the
/// client's limit if it is lower.
pub async fn read_client_hello<S: AsyncRead + AsyncWrite + Unpin>(
    mut stream: S,
    record_bytes_max: Option<usize>,
    select_config: impl FnOnce(&ClientHello<'_>) -> Arc<ServerConfig>,
) -> Result<(StartHandshake<S>, Arc<ServerConfig>), HandshakeError> {
    let recorded = RecordingStream::new(&mut stream);
    let start = LazyConfigAcceptor::new(Acceptor::default(), recorded)
        .await
        .map_err(HandshakeError::Tls)?;
    let requested_limit = record_size::parse_record_limit(&start.io.recorded);
    let accepted = start.accepted;
    let start = StartHandshake::from_parts(accepted, stream);

    let mut config = select_config(&start.client_hello());
    if let Some(payload_limit) = requested_limit.into_iter().chain(record_bytes_max).min() {
        Arc::make_mut(&mut config).max_fragment_size =
            Some(payload_limit.min(PAYLOAD_BYTES_MAX) + RECORD_HEADER_BYTES);
    }
    Ok((start, config))
}

/// Runs one handshake.
pub(crate) async fn accept<S: Stream>(
    stream: S,
    tls_handle: &TlsHandle,
    record_bytes_max: Option<usize>,
    limiter: &HandshakeLimiter,
    idle_timer: &IdleTimer,
    has_backlog: impl Fn() -> bool,
    limits: &Limits,
) -> Result<TlsStream<S>, HandshakeError> {
    let handshake = async {
        let (start, config) = read_client_hello(stream, record_bytes_max, |hello| {
            tls_handle.for_client(hello)
        })
        .await?;
        idle_timer.begin_tls();
        limiter
            .finish(start, config, || idle_timer.pause(), has_backlog)
            .await
    };
    timeout(limits.handshake_timeout, handshake)
        .await
        .unwrap_or(Err(HandshakeError::Timeout))
}
