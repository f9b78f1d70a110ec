//! TLS configurations of the HTTP listeners.

use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::{
    RootCertStore, ServerConfig, SupportedProtocolVersion,
    pki_types::{CertificateDer, PrivateKeyDer},
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
};
use thiserror::Error;
use umbel_pki::ServerTls;
use umbel_services::identity::AccessControl;

/// The protocol that AWS clients request on a port shared with MQTT, and plain HTTP.
const ALPN: [&[u8]; 2] = [b"x-amzn-http-ca", b"http/1.1"];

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
    roots: RootCertStore,
) -> Result<Arc<ServerTls>, TlsError> {
    let verifier = umbel_pki::client_verifier(Arc::new(roots), true)?;
    build_tls(chain, key, verifier, rustls::DEFAULT_VERSIONS, &ALPN)
}

/// Like [`tls`], for a node that accepts registered certificates.
pub fn any_issuer_tls(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    roots: RootCertStore,
) -> Result<Arc<ServerTls>, TlsError> {
    build_tls(
        chain,
        key,
        umbel_pki::any_issuer_verifier(Arc::new(roots), true)?,
        rustls::DEFAULT_VERSIONS,
        &ALPN,
    )
}

/// Builds TLS for the API. Client certificates are optional, and must be issued by a CA in
/// `device_cas`. With `accepts_any_issuer`, the listener must use [`ReloadableTls::verified_by`].
pub fn api_tls(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    device_cas: Option<RootCertStore>,
    accepts_any_issuer: bool,
) -> Result<Arc<ServerTls>, TlsError> {
    let verifier = match device_cas {
        Some(roots) if accepts_any_issuer => umbel_pki::hinting_verifier(Arc::new(roots))?,
        Some(roots) => umbel_pki::client_verifier(Arc::new(roots), true)?,
        None => WebPkiClientVerifier::no_client_auth(),
    };
    build_tls(
        chain,
        key,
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
        chain,
        key,
        WebPkiClientVerifier::no_client_auth(),
        versions,
        &[],
    )
}

fn build_tls(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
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
#[derive(Clone)]
pub struct ReloadableTls {
    pub(super) config: Arc<ArcSwap<ServerTls>>,
    pub(super) verifier: Option<Arc<AccessControl>>,
}

impl ReloadableTls {
    pub fn new(config: Arc<ServerTls>) -> Self {
        Self {
            config: Arc::new(ArcSwap::new(config)),
            verifier: None,
        }
    }

    /// Verifies each client chain after the handshake. A client with an untrusted chain continues without a certificate,
    /// which is enough for a signed URL.
    #[must_use]
    pub fn verified_by(self, access: Arc<AccessControl>) -> Self {
        Self {
            verifier: Some(access),
            ..self
        }
    }

    /// Uses `config` for all subsequent handshakes.
    pub fn replace(&self, config: Arc<ServerTls>) {
        self.config.store(config);
    }
}
