//! Join protocol: one request and one response on the link port.
//!
//! The joining node has no certificate. It knows only the SHA-256 of the cluster's CA certificate,
//! from the join token, and uses it to authenticate the server before sending anything. A higher
//! layer defines the payloads.
//!
//! A node with a bootstrap secret first learns that SHA-256 from a [`probe`].

use std::{convert::Infallible, fmt, net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use ring::digest::{SHA256, digest};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, ServerConfig,
    SignatureScheme,
    client::{
        Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor,
    },
    crypto::{CryptoProvider, verify_tls13_signature},
    pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime},
    server::ParsedCertificate,
    version::TLS13,
};
use thiserror::Error as ThisError;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tracing::debug;
use umbel_core::cluster::ClusterCa;

use super::{
    BoxFuture,
    tcp::HandshakeLimits,
    tls::{self, ALPN_JOIN, provider},
};

/// Enough for a token and a CSR.
const REQUEST_BYTES_MAX: usize = 64 << 10;
/// Certificates and the address book of a cluster.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Timeout for serving a join request, which may wait for a commit.
const SERVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after a failed accept, usually for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Handles join requests. The input is unauthenticated.
pub type JoinCallback =
    Arc<dyn Fn(SocketAddr, Bytes) -> BoxFuture<'static, Result<Bytes, String>> + Send + Sync>;

/// A failed join request.
#[derive(Debug, ThisError)]
pub enum JoinError {
    /// The connection failed or timed out.
    #[error("{address} cannot be reached: {reason}")]
    Unreachable { address: String, reason: String },
    /// The server is not a node of the expected cluster. The request was not sent.
    #[error("{address} is not a node of the cluster that issued this token: {reason}")]
    Untrusted { address: String, reason: String },
    /// The cluster rejected the request.
    #[error("refused: {0}")]
    Refused(String),
}

/// Serves one join request.
pub(super) async fn serve(
    on_join: &JoinCallback,
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    address: SocketAddr,
) {
    let exchange = timeout(SERVE_TIMEOUT, async {
        let request = read(&mut stream, REQUEST_BYTES_MAX).await?;
        let (status, body) = match on_join(address, request).await {
            Ok(body) => (1, body),
            Err(reason) => (0, Bytes::from(reason)),
        };
        stream.write_u8(status).await?;
        write(&mut stream, &body).await?;
        stream.shutdown().await
    });

    match exchange.await {
        Ok(Ok(())) => {},
        Ok(Err(error)) => debug!(%address, %error, "a joining node disconnected"),
        Err(_) => debug!(%address, "a join request timed out"),
    }
}

/// Serves the join protocol on a node that has no link yet, with a self-signed certificate. Dropping
/// the future closes the port.
pub(crate) async fn listen(
    bind: SocketAddr,
    ca: &ClusterCa,
    on_join: JoinCallback,
) -> std::io::Result<Infallible> {
    let chain = vec![ca.certificate.clone().into()];
    let key = PrivatePkcs8KeyDer::from(ca.key.expose().to_vec());
    let config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .and_then(|builder| {
            builder
                .with_no_client_auth()
                .with_single_cert(chain, key.into())
        })
        .map_err(std::io::Error::other)?;
    let acceptor = TlsAcceptor::from(Arc::new(tls::with_alpn_and_no_tickets(config, ALPN_JOIN)));

    let listener = TcpListener::bind(bind).await?;
    let limits = Arc::<HandshakeLimits>::default();
    let mut connections = JoinSet::new();
    loop {
        let Ok((stream, address)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        while connections.try_join_next().is_some() {}
        let Some(permit) = limits.try_acquire(address.ip()) else {
            debug!(%address, "too many connections to the cluster port");
            continue;
        };

        let handshake = Box::pin(acceptor.accept(stream));
        let on_join = Arc::clone(&on_join);
        connections.spawn(async move {
            if let Ok(Ok(stream)) = timeout(SERVE_TIMEOUT, handshake).await {
                Box::pin(serve(&on_join, stream, address)).await;
            }
            drop(permit);
        });
    }
}

/// Sends a request to a server that is not authenticated. The body must hold no secret, and the
/// caller must authenticate the response.
pub(crate) async fn probe(
    address: &str,
    body: Bytes,
    timeout: Duration,
) -> Result<Bytes, JoinError> {
    request_with_timeout(address, None, body, timeout).await
}

/// Sends a join request to `host:port`, pinning the SHA-256 of the CA certificate (DER).
pub async fn request(
    address: &str,
    ca_sha256: [u8; 32],
    body: Bytes,
    timeout: Duration,
) -> Result<Bytes, JoinError> {
    request_with_timeout(address, Some(ca_sha256), body, timeout).await
}

async fn request_with_timeout(
    address: &str,
    ca_sha256: Option<[u8; 32]>,
    body: Bytes,
    time_limit: Duration,
) -> Result<Bytes, JoinError> {
    let result = timeout(time_limit, Box::pin(send_request(address, ca_sha256, body))).await;
    result.unwrap_or_else(|_| {
        Err(JoinError::Unreachable {
            address: address.to_owned(),
            reason: format!("no answer within {time_limit:?}"),
        })
    })
}

async fn send_request(
    address: &str,
    ca_sha256: Option<[u8; 32]>,
    body: Bytes,
) -> Result<Bytes, JoinError> {
    let unreachable_error = |reason: &dyn fmt::Display| JoinError::Unreachable {
        address: address.to_owned(),
        reason: reason.to_string(),
    };
    let untrusted_error = |reason: &dyn fmt::Display| JoinError::Untrusted {
        address: address.to_owned(),
        reason: reason.to_string(),
    };

    let config = pinned_client_config(ca_sha256).map_err(|error| untrusted_error(&error))?;
    let stream = TcpStream::connect(address)
        .await
        .map_err(|error| unreachable_error(&error))?;
    // Any node may respond, so any name is acceptable.
    let server_name =
        ServerName::try_from("join.umbel.internal").map_err(|error| unreachable_error(&error))?;
    let connected = TlsConnector::from(Arc::new(config))
        .connect(server_name, stream)
        .await;
    let mut stream = connected.map_err(|error| match error.get_ref() {
        Some(inner) if inner.is::<Error>() => untrusted_error(&error),
        _ => unreachable_error(&error),
    })?;

    let exchange = async {
        write(&mut stream, &body).await?;
        let status = stream.read_u8().await?;
        let body = read(&mut stream, RESPONSE_BYTES_MAX).await?;
        Ok::<_, std::io::Error>((status, body))
    };
    match exchange.await.map_err(|error| unreachable_error(&error))? {
        (1, body) => Ok(body),
        (_, reason) => Err(JoinError::Refused(
            String::from_utf8_lossy(&reason).into_owned(),
        )),
    }
}

async fn read(reader: &mut (impl AsyncRead + Unpin), limit: usize) -> std::io::Result<Bytes> {
    let length = reader.read_u32_le().await?;
    let is_within_limit = usize::try_from(length).is_ok_and(|length| length <= limit);
    if !is_within_limit {
        let message = format!("a message of {length} bytes is too long");
        return Err(std::io::Error::new(
            std::io::ErrorKind::InvalidData,
            message,
        ));
    }

    // Allocate for the bytes received, not for the claimed length.
    let mut bytes = Vec::new();
    let received_bytes = reader.take(length.into()).read_to_end(&mut bytes).await?;
    if u32::try_from(received_bytes) != Ok(length) {
        return Err(std::io::ErrorKind::UnexpectedEof.into());
    }
    Ok(bytes.into())
}

async fn write(writer: &mut (impl AsyncWrite + Unpin), body: &[u8]) -> std::io::Result<()> {
    let length = u32::try_from(body.len()).unwrap_or(u32::MAX);
    writer.write_u32_le(length).await?;
    writer.write_all(body).await?;
    writer.flush().await
}

fn pinned_client_config(ca_sha256: Option<[u8; 32]>) -> Result<ClientConfig, Error> {
    let provider = provider();
    let verifier = PinnedCaVerifier {
        ca_sha256,
        provider: Arc::clone(&provider),
    };

    let mut config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    config.alpn_protocols = vec![ALPN_JOIN.to_vec()];
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Accepts only node certificates whose chain contains the pinned CA.
#[derive(Debug)]
struct PinnedCaVerifier {
    /// `None` accepts any certificate, for a [`probe`].
    ca_sha256: Option<[u8; 32]>,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for PinnedCaVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(ca_sha256) = self.ca_sha256 else {
            return Ok(ServerCertVerified::assertion());
        };

        let ca = intermediates
            .iter()
            .find(|certificate| digest(&SHA256, certificate).as_ref() == ca_sha256)
            .ok_or(CertificateError::UnknownIssuer)?;
        let mut roots = RootCertStore::empty();
        roots.add(ca.clone().into_owned())?;

        verify_server_cert_signed_by_trust_anchor(
            &ParsedCertificate::try_from(end_entity)?,
            &roots,
            intermediates,
            now,
            self.provider.signature_verification_algorithms.all,
        )?;
        if !tls::is_node(end_entity) {
            return Err(CertificateError::ApplicationVerificationFailure.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("TLS 1.2 is not supported".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, cert, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}
