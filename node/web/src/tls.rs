//! Client TLS configuration from user-supplied PEM texts.

use std::sync::Arc;

use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject as _},
    server::ParsedCertificate,
};
use umbel_pki::ValidityPeriod;

/// An invalid PEM field. The error never quotes its content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsError {
    /// `ca`, `certificate` or `key`.
    pub field: &'static str,
    pub detail: &'static str,
}

impl std::fmt::Display for TlsError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "`{}` {}", self.field, self.detail)
    }
}

impl std::error::Error for TlsError {}

/// Builds a configuration that trusts only the CAs in `ca`, or by default the system's. `identity`
/// is an optional client certificate and its key.
pub fn client_config(
    ca: Option<&str>,
    identity: Option<(&str, &str)>,
) -> Result<ClientConfig, TlsError> {
    let builder = match ca {
        Some(ca) => versions()
            .dangerous()
            .with_custom_certificate_verifier(PinnedVerifier::from_pem(ca)?),
        None => builder(system_roots()),
    };
    let Some((chain, key)) = identity else {
        return Ok(builder.with_no_client_auth());
    };

    let key_error = |detail| TlsError {
        field: "key",
        detail,
    };
    let chain = certificates("certificate", chain)?;
    let key = PrivateKeyDer::from_pem_slice(key.trim_start_matches('\u{feff}').as_bytes())
        .map_err(|_contains_key| {
            key_error("must be the PEM text of a private key without a passphrase")
        })?;
    builder.with_client_auth_cert(chain, key).map_err(|_error| {
        key_error("is not the key of `certificate`, or its type is not supported")
    })
}

pub(crate) fn builder(
    roots: RootCertStore,
) -> rustls::ConfigBuilder<ClientConfig, rustls::client::WantsClientCert> {
    versions().with_root_certificates(roots)
}

fn versions() -> rustls::ConfigBuilder<ClientConfig, rustls::WantsVerifier> {
    ClientConfig::builder_with_provider(umbel_pki::provider())
        .with_safe_default_protocol_versions()
        .expect("the crypto provider supports the default TLS versions")
}

pub(crate) fn system_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
}

/// Trusts the certificates in `ca` as CAs, and also as the server's own. webpki alone rejects the latter if it has `CA:TRUE`,
/// which `openssl req -x509` sets.
#[derive(Debug)]
struct PinnedVerifier {
    certificates: Vec<CertificateDer<'static>>,
    webpki: Arc<WebPkiServerVerifier>,
}

impl PinnedVerifier {
    fn from_pem(pem: &str) -> Result<Arc<Self>, TlsError> {
        let certificates = certificates("ca", pem)?;
        let mut roots = RootCertStore::empty();
        for certificate in &certificates {
            roots
                .add(certificate.clone())
                .map_err(|_error| unreadable("ca"))?;
        }
        let webpki =
            WebPkiServerVerifier::builder_with_provider(roots.into(), umbel_pki::provider());
        let webpki = webpki.build().map_err(|_error| unreadable("ca"))?;
        Ok(Arc::new(Self {
            certificates,
            webpki,
        }))
    }
}

impl ServerCertVerifier for PinnedVerifier {
    fn verify_server_cert(
        &self,
        server_certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self
            .certificates
            .iter()
            .any(|pinned| pinned == server_certificate)
        {
            return self.webpki.verify_server_cert(
                server_certificate,
                intermediates,
                name,
                ocsp,
                now,
            );
        }

        verify_server_name(&ParsedCertificate::try_from(server_certificate)?, name)?;
        let period = ValidityPeriod::from_certificate(server_certificate)
            .map_err(|_error| CertificateError::BadEncoding)?;
        match i64::try_from(now.as_secs()).unwrap_or(i64::MAX) {
            now if now < period.not_before => Err(CertificateError::NotValidYet.into()),
            now if now > period.not_after => Err(CertificateError::Expired.into()),
            _ => Ok(ServerCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        server_certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki
            .verify_tls12_signature(message, server_certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        server_certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki
            .verify_tls13_signature(message, server_certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}

fn certificates(field: &'static str, pem: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let parsed = parsed.ok().filter(|parsed| !parsed.is_empty());
    parsed.ok_or_else(|| unreadable(field))
}

const fn unreadable(field: &'static str) -> TlsError {
    TlsError {
        field,
        detail: "is not a PEM certificate; in YAML, write it after `|` to keep its line breaks",
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// From `openssl req -x509`, for `localhost`.
    const SELF_SIGNED: &str = "\
-----BEGIN CERTIFICATE-----
MIIBkzCCATmgAwIBAgIUcqOjWfeObz3y3NZ2WnxMH3jqY4gwCgYIKoZIzj0EAwIw
FDESMBAGA1UEAwwJbG9jYWxob3N0MB4XDTI2MTIyNjE5NTc1NloXDTI3MDEyNTE5
NTc1NlowFDESMBAGA1UEAwwJbG9jYWxob3N0MFkwEwYHKoZIzj0CAQYIKoZIzj0D
AQcDQgAEE3aFsxkBB0n/KISk2v/eB7cA4tkEiAldMNB4E9dQ4io3PlGXlUyhMzrc
KtNF3bxLlTFVXfu+/ZKkI6SiF4YOtKNpMGcwHQYDVR0OBBYEFBfpzcDEZGlyyz3g
AGu86G98ajtqMB8GA1UdIwQYMBaAFBfpzcDEZGlyyz3gAGu86G98ajtqMA8GA1Ud
EwEB/wQFMAMBAf8wFAYDVR0RBA0wC4IJbG9jYWxob3N0MAoGCCqGSM49BAMCA0gA
MEUCIEJnw5ThL0SC27S33Te7grpDwoEc/W4gstm19mzNJdcWAiEAocereXrgLCFy
Y1mL0hv2TNnydzyHLlBPsBeZj4m9KPA=
-----END CERTIFICATE-----
";

    #[test]
    fn a_self_signed_server_in_ca_is_trusted_for_its_name_and_its_validity_period() {
        let verifier = PinnedVerifier::from_pem(SELF_SIGNED).unwrap();
        let leaf = &verifier.certificates[0];
        let period = ValidityPeriod::from_certificate(leaf).unwrap();
        let accepts = |name: &'static str, second: i64| {
            let now = UnixTime::since_unix_epoch(Duration::from_secs(second.unsigned_abs()));
            let name = name.try_into().unwrap();
            verifier
                .verify_server_cert(leaf, &[], &name, &[], now)
                .is_ok()
        };
        assert!(accepts("localhost", period.not_before));
        assert!(!accepts("other.example", period.not_before));
        assert!(!accepts("localhost", period.not_after + 1));
    }
}
