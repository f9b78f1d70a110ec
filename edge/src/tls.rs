//! TLS for HTTPS and MQTT: protocol settings, server verification with a wrong clock, and classification of failures.

use std::{error::Error as StdError, io, sync::Arc};

use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore,
    SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    client::{verify_server_cert_signed_by_trust_anchor, verify_server_name},
    crypto::{
        CryptoProvider, WebPkiSupportedAlgorithms,
        ring::{self, cipher_suite as suite, kx_group},
        verify_tls12_signature, verify_tls13_signature,
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
    version::{TLS12, TLS13},
};

use crate::{
    Error, Result,
    certificate::{Chain, Der},
    clock::{self, Clock},
    error::sanitize_line,
    key::Key,
};

/// Maximum number of certificates in a chain whose validity can each start later than the previous one's.
const CHAIN_MAX: usize = 4;

/// The CAs that the device trusts to identify the server.
#[derive(Clone, Debug, Default)]
pub(crate) struct Trust {
    pub(crate) cas: Vec<Der>,
    /// Also trust the system's CAs.
    pub(crate) has_system_cas: bool,
    /// Skip verification.
    pub(crate) skips_verification: bool,
}

impl Trust {
    /// Builds the TLS configuration, with an optional client certificate.
    pub(crate) fn config(
        &self,
        clock: &Arc<Clock>,
        identity: Option<(&Chain, &Key)>,
    ) -> Result<Arc<ClientConfig>> {
        let provider = provider();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self.cas.iter().cloned());
        if self.has_system_cas {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }

        let verifier = Verifier {
            roots: (!self.skips_verification).then_some(roots),
            algorithms: provider.signature_verification_algorithms,
            clock: Arc::clone(clock),
        };

        let invalid = |error| Error::invalid("the certificate and its key", error);
        let builder = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_protocol_versions(&[&TLS13, &TLS12])
            .map_err(invalid)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        Ok(Arc::new(match identity {
            None => builder.with_no_client_auth(),
            Some((chain, key)) => builder
                .with_client_auth_cert(chain.certificates.clone(), key.for_tls())
                .map_err(invalid)?,
        }))
    }
}

#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, as the manual documents"
)]
fn provider() -> CryptoProvider {
    CryptoProvider {
        kx_groups: vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1],
        cipher_suites: vec![
            suite::TLS13_AES_128_GCM_SHA256,
            suite::TLS13_AES_256_GCM_SHA384,
            suite::TLS13_CHACHA20_POLY1305_SHA256,
            suite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
            suite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
            suite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
            suite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
            suite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
            suite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
        ],
        ..ring::default_provider()
    }
}

/// Runs the checks of rustls with the device's best estimate of the time.
#[derive(Debug)]
struct Verifier {
    /// `None` accepts any server.
    roots: Option<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
    clock: Arc<Clock>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        server_certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(roots) = &self.roots else {
            return Ok(ServerCertVerified::assertion());
        };

        let server_certificate = ParsedCertificate::try_from(server_certificate)?;
        let algorithms = self.algorithms.all;
        let verify_at = |time| {
            verify_server_cert_signed_by_trust_anchor(
                &server_certificate,
                roots,
                intermediates,
                time,
                algorithms,
            )
        };

        // A CA-signed certificate that is not yet valid means that our clock is behind. Retry at
        // its `not_before`.
        let verify_from = |millis| {
            let mut result = verify_at(UnixTime::since_unix_epoch(clock::duration(millis)));
            for _ in 0..CHAIN_MAX {
                let Err(rustls::Error::InvalidCertificate(cause)) = &result else {
                    break;
                };
                let CertificateError::NotValidYetContext { not_before, .. } = cause else {
                    break;
                };
                result = verify_at(*not_before);
            }
            result
        };

        // Fall back to the system clock, so that a server whose clock was temporarily ahead is not
        // distrusted forever.
        verify_from(self.clock.now()).or_else(|error| {
            self.clock
                .plausible_system_time()
                .map_or(Err(error), verify_from)
        })?;
        verify_server_name(&server_certificate, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Why a connection failed or closed.
#[derive(Clone, Debug)]
pub(crate) enum ConnectionFailure {
    Unreachable(String),
    Untrusted(String),
    Denied(String),
}

impl ConnectionFailure {
    /// Classifies an error by its root cause, which is what an operator can act on.
    pub(crate) fn from_error(error: &(dyn StdError + 'static)) -> Self {
        let mut cause = error;
        loop {
            if let Some(error) = cause.downcast_ref() {
                return Self::from_tls_error(error);
            }
            let wrapped = cause.downcast_ref().and_then(io::Error::get_ref);
            match (wrapped, cause.source()) {
                (Some(inner), _) => cause = inner,
                (None, Some(inner)) => cause = inner,
                (None, None) => return Self::Unreachable(sanitize_line(&cause.to_string())),
            }
        }
    }

    pub(crate) fn into_error(self, server: &str) -> Error {
        let server = server.to_owned();
        match self {
            Self::Unreachable(reason) => Error::Unreachable { server, reason },
            Self::Untrusted(reason) => Error::Untrusted { server, reason },
            Self::Denied(reason) => Error::Denied { server, reason },
        }
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other rustls errors need no explanation"
    )]
    fn from_tls_error(error: &rustls::Error) -> Self {
        if let rustls::Error::AlertReceived(alert) = error {
            return Self::Denied(match alert {
                AlertDescription::CertificateExpired => {
                    "its certificate has expired; provision it again".to_owned()
                },
                AlertDescription::UnknownCA | AlertDescription::DecryptError => {
                    "its certificate is not signed by a CA that the server trusts".to_owned()
                },
                other => format!("the TLS handshake ended with the alert {other:?}"),
            });
        }

        let rustls::Error::InvalidCertificate(cause) = error else {
            return Self::Unreachable(format!("{error}; is this a port with TLS?"));
        };
        Self::Untrusted(match cause {
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                "its certificate is not signed by a CA that this device trusts; specify the right CA (--ca, with `provision --again` if it is provisioned)".to_owned()
            },
            CertificateError::ExpiredContext { not_after, .. } => {
                let expiry = i64::try_from(not_after.as_secs()).unwrap_or_default() * 1000;
                let now = clock::format_time(clock::to_system_time(clock::system()));
                format!("its certificate expires {}, and this device's clock shows {now}", clock::rfc3339(expiry))
            },
            other => sanitize_line(&other.to_string()),
        })
    }
}
