//! Algorithms of all TLS listeners. They are listed explicitly because the library's default order
//! changes between releases, and a P-384 handshake costs eight times the CPU time of X25519 or
//! P-256.

use std::{sync::Arc, time::Duration};

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, NamedGroup, RootCertStore,
    ServerConfig, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    crypto::{
        CryptoProvider,
        ring::{self, cipher_suite as suite, kx_group},
    },
    pki_types::{CertificateDer, UnixTime},
    server::{
        ClientHello, VerifierBuilderError, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use umbel_core::time::Timestamp;

use crate::{expiry_log::ExpiryLog, validity::CLOCK_SKEW, version1::Version1};

/// Signature schemes for client authentication, cheapest first.
const SIGNATURES: [SignatureScheme; 9] = [
    SignatureScheme::ECDSA_NISTP256_SHA256,
    SignatureScheme::ED25519,
    SignatureScheme::ECDSA_NISTP384_SHA384,
    SignatureScheme::RSA_PSS_SHA256,
    SignatureScheme::RSA_PSS_SHA384,
    SignatureScheme::RSA_PSS_SHA512,
    SignatureScheme::RSA_PKCS1_SHA256,
    SignatureScheme::RSA_PKCS1_SHA384,
    SignatureScheme::RSA_PKCS1_SHA512,
];

/// Key exchange and ciphers, in our order of preference. A server takes them from [`ServerTls`].
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, as the manual documents"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider {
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
    })
}

/// TLS configuration of a listener. A rustls server selects P-384 whenever the client offers it,
/// regardless of the provider's order, at the cost of a round trip. P-384 therefore has a separate
/// configuration for clients that offer nothing else.
#[derive(Debug)]
pub struct ServerTls {
    without_p384: Arc<ServerConfig>,
    with_p384: Arc<ServerConfig>,
}

impl ServerTls {
    /// Calls `build` once for each of the two configurations.
    pub fn new<E>(
        build: impl Fn(Arc<CryptoProvider>) -> Result<ServerConfig, E>,
    ) -> Result<Arc<Self>, E> {
        let build_config = |is_p384: bool| {
            let mut provider = Arc::unwrap_or_clone(provider());
            let groups = &mut provider.kx_groups;
            groups.retain(|group| (group.name() == NamedGroup::secp384r1) == is_p384);
            build(Arc::new(provider)).map(Arc::new)
        };
        Ok(Arc::new(Self {
            without_p384: build_config(false)?,
            with_p384: build_config(true)?,
        }))
    }

    /// Selects the configuration for a client.
    pub fn for_client(&self, hello: &ClientHello<'_>) -> Arc<ServerConfig> {
        let offered = hello.named_groups().unwrap_or_default();
        let has_offered_group = |config: &ServerConfig| {
            let mut groups = config.crypto_provider().kx_groups.iter();
            groups.any(|group| offered.contains(&group.name()))
        };
        let needs_p384 =
            !has_offered_group(&self.without_p384) && has_offered_group(&self.with_p384);
        Arc::clone(if needs_p384 {
            &self.with_p384
        } else {
            &self.without_p384
        })
    }
}

/// Creates a verifier that checks that client certificates chain to one of these CAs. The
/// authenticator decides later whether to accept a client. It also sees resumed sessions, which
/// bypass this verifier.
pub fn client_verifier(
    roots: Arc<RootCertStore>,
    is_optional: bool,
) -> Result<Arc<dyn ClientCertVerifier>, VerifierBuilderError> {
    verifier(roots, is_optional, AcceptedIssuers::Trusted)
}

/// Creates a verifier that checks only that the client has the key of its certificate. The authenticator must decide whether to
/// trust the certificate.
pub fn any_issuer_verifier(
    roots: Arc<RootCertStore>,
    is_optional: bool,
) -> Result<Arc<dyn ClientCertVerifier>, VerifierBuilderError> {
    verifier(roots, is_optional, AcceptedIssuers::Any)
}

/// Like an optional [`any_issuer_verifier`], but names the CAs to the client. A browser would otherwise offer its user
/// all personal certificates. An expired certificate still gets its TLS alert, because no registration makes it valid.
pub fn hinting_verifier(
    roots: Arc<RootCertStore>,
) -> Result<Arc<dyn ClientCertVerifier>, VerifierBuilderError> {
    verifier(roots, true, AcceptedIssuers::AnyWithHints)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AcceptedIssuers {
    Trusted,
    Any,
    AnyWithHints,
}

fn verifier(
    roots: Arc<RootCertStore>,
    is_optional: bool,
    issuers: AcceptedIssuers,
) -> Result<Arc<dyn ClientCertVerifier>, VerifierBuilderError> {
    let builder = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider());
    let builder = if is_optional {
        builder.allow_unauthenticated()
    } else {
        builder
    };
    Ok(Arc::new(TolerantVerifier {
        inner: builder.build()?,
        roots,
        issuers,
        expiry_log: ExpiryLog::default(),
    }))
}

/// Verifies a client chain (leaf first) as a handshake would, but without proof of possession.
pub fn verify_client(
    cas: &[CertificateDer<'_>],
    chain: &[CertificateDer<'_>],
    now: Timestamp,
) -> Result<(), Error> {
    let (end_entity, intermediates) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(cas.iter().cloned());
    let verifier = client_verifier(Arc::new(roots), false);
    let verifier = verifier.map_err(|_no_ca| CertificateError::UnknownIssuer)?;
    let now = UnixTime::since_unix_epoch(Duration::from_secs(now.seconds()));
    verifier
        .verify_client_cert(end_entity, intermediates, now)
        .map(drop)
}

/// Verifier that also accepts X.509 version 1 certificates, and certificates that become valid
/// within [`CLOCK_SKEW`] because their issuer's clock is ahead.
#[derive(Debug)]
struct TolerantVerifier {
    inner: Arc<dyn ClientCertVerifier>,
    roots: Arc<RootCertStore>,
    issuers: AcceptedIssuers,
    expiry_log: ExpiryLog,
}

impl ClientCertVerifier for TolerantVerifier {
    fn offer_client_auth(&self) -> bool {
        self.inner.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.inner.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // Some clients withhold a certificate whose issuer is not in a nonempty list.
        if self.issuers == AcceptedIssuers::Any {
            &[]
        } else {
            self.inner.root_hint_subjects()
        }
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if self.issuers == AcceptedIssuers::Any {
            return Ok(ClientCertVerified::assertion());
        }

        let verify_at = |now| {
            self.inner
                .verify_client_cert(end_entity, intermediates, now)
        };
        let result = match verify_at(now) {
            Err(Error::InvalidCertificate(
                CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. },
            )) => verify_at(later(now, CLOCK_SKEW)),
            Err(error) => Version1::parse(end_entity)
                .ok_or(error)
                .and_then(|certificate| {
                    certificate.verify(&self.roots, now)?;
                    Ok(ClientCertVerified::assertion())
                }),
            verified @ Ok(_) => verified,
        };

        if self.issuers == AcceptedIssuers::AnyWithHints
            && !result.as_ref().is_err_and(is_outside_validity)
        {
            return Ok(ClientCertVerified::assertion());
        }
        result.inspect_err(|_| self.expiry_log.record(end_entity, now))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let verified = self
            .inner
            .verify_tls12_signature(message, certificate, signature);
        verified.or_else(|error| {
            Version1::parse(certificate)
                .ok_or(error)?
                .verify_tls12(message, signature)
        })
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let verified = self
            .inner
            .verify_tls13_signature(message, certificate, signature);
        verified.or_else(|error| {
            Version1::parse(certificate)
                .ok_or(error)?
                .verify_tls13(message, signature)
        })
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let supported = self.inner.supported_verify_schemes();
        SIGNATURES
            .into_iter()
            .filter(|scheme| supported.contains(scheme))
            .collect()
    }
}

fn is_outside_validity(error: &Error) -> bool {
    matches!(
        error,
        Error::InvalidCertificate(
            CertificateError::Expired
                | CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYet
                | CertificateError::NotValidYetContext { .. }
        )
    )
}

fn later(now: UnixTime, offset: Duration) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(now.as_secs()) + offset)
}

#[cfg(test)]
mod tests {
    use rustls::{
        CipherSuite, ClientConfig, ClientConnection, HandshakeKind, ServerConnection,
        pki_types::{PrivateKeyDer, ServerName, pem::PemObject},
        server::Acceptor,
        version::{TLS12, TLS13},
    };
    use umbel_core::ids::DeviceId;

    use super::*;
    use crate::{CertificateAuthority, CertificateWithKey};

    fn pair(issued: &CertificateWithKey) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
        let certificate = CertificateDer::from_pem_slice(issued.certificate.as_bytes()).unwrap();
        let key = PrivateKeyDer::from_pem_slice(issued.key.as_bytes()).unwrap();
        (vec![certificate], key)
    }

    fn shake_hands(client: ClientConfig, offer: &ServerTls) -> ServerConnection {
        let name = ServerName::try_from("localhost").unwrap();
        let mut client = ClientConnection::new(Arc::new(client), name).unwrap();
        let (mut acceptor, mut bytes) = (Acceptor::default(), Vec::new());
        client.write_tls(&mut bytes).unwrap();
        acceptor.read_tls(&mut bytes.as_slice()).unwrap();
        let accepted = acceptor.accept().unwrap().unwrap();
        let config = offer.for_client(&accepted.client_hello());
        let mut server = accepted.into_connection(config).unwrap();
        while client.is_handshaking() || server.is_handshaking() {
            bytes.clear();
            if server.write_tls(&mut bytes).unwrap() > 0 {
                client.read_tls(&mut bytes.as_slice()).unwrap();
                client.process_new_packets().unwrap();
            }
            bytes.clear();
            if client.write_tls(&mut bytes).unwrap() > 0 {
                server.read_tls(&mut bytes.as_slice()).unwrap();
                server.process_new_packets().unwrap();
            }
        }
        server
    }

    #[test]
    fn a_handshake_prefers_cheap_groups_ciphers_and_signatures() {
        let folder = tempfile::tempdir().unwrap();
        let now = Timestamp::from_millis(UnixTime::now().as_secs() * 1000);
        let ca = CertificateAuthority::create(folder.path(), "test", now).unwrap();
        let server = ca.issue_server(&["localhost".to_owned()], now);
        let device = DeviceId::parse("lamp").unwrap();
        let client = ca.issue_device(&device, now).unwrap();
        let mut roots = RootCertStore::empty();
        let root = CertificateDer::from_pem_slice(ca.certificate().as_bytes()).unwrap();
        roots.add(root).unwrap();
        let roots = Arc::new(roots);
        let (chain, key) = pair(&server.unwrap());
        let server = ServerTls::new(|provider| {
            ServerConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()?
                .with_client_cert_verifier(client_verifier(Arc::clone(&roots), false).unwrap())
                .with_single_cert(chain.clone(), key.clone_key())
        });
        let server = server.unwrap();
        for (version, suite) in [
            (&TLS13, CipherSuite::TLS13_AES_128_GCM_SHA256),
            (&TLS12, CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256),
        ] {
            for (skipped_groups, group) in [(0, NamedGroup::X25519), (2, NamedGroup::secp384r1)] {
                let mut offered = Arc::unwrap_or_clone(provider());
                offered.kx_groups.drain(..skipped_groups);
                let (chain, key) = pair(&client);
                let client = ClientConfig::builder_with_provider(Arc::new(offered))
                    .with_protocol_versions(&[version])
                    .unwrap()
                    .with_root_certificates(Arc::clone(&roots))
                    .with_client_auth_cert(chain, key);
                let server = shake_hands(client.unwrap(), &server);
                let negotiated = server.negotiated_key_exchange_group().unwrap();
                assert_eq!(negotiated.name(), group);
                assert_eq!(server.handshake_kind(), Some(HandshakeKind::Full));
                assert_eq!(server.negotiated_cipher_suite().unwrap().suite(), suite);
                assert!(server.peer_certificates().is_some());
            }
        }
        let schemes = client_verifier(roots, false)
            .unwrap()
            .supported_verify_schemes();
        assert_eq!(
            schemes, SIGNATURES,
            "all schemes are offered, cheapest first"
        );
    }

    #[test]
    fn the_hinting_verifier_accepts_any_issuer_but_no_expired_certificate() {
        let now = Timestamp::from_millis(1_790_000_000_000);
        let day = Duration::from_hours(24);
        let [trusted, foreign] =
            ["own", "foreign"].map(|name| crate::Signer::create(name, now).unwrap());
        let mut roots = RootCertStore::empty();
        roots.add(trusted.certificate().der.clone()).unwrap();
        let verifier = hinting_verifier(Arc::new(roots)).unwrap();

        let device = DeviceId::parse("door").unwrap();
        let today = UnixTime::since_unix_epoch(Duration::from_secs(now.seconds()));
        for issuer in [trusted, foreign] {
            let (leaf, _) = issuer.issue_device(&device, day, now).unwrap();
            verifier.verify_client_cert(&leaf.der, &[], today).unwrap();
            verifier
                .verify_client_cert(&leaf.der, &[], later(today, 2 * day))
                .unwrap_err();
        }
    }
}
