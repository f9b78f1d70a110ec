//! TLS towards servers that people name, from the PEM texts that they gave.

use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
};

/// Which text is of no use, and why. It quotes none of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsError {
    /// `ca`, `certificate` or `key`.
    pub member: &'static str,
    /// For people.
    pub detail: &'static str,
}

impl std::fmt::Display for TlsError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "`{}` {}", self.member, self.detail)
    }
}

impl std::error::Error for TlsError {}

/// Trusts the authorities in `ca` only, or else those of the system, and shows a certificate with its key if there is one.
pub fn client_config(
    ca: Option<&str>,
    identity: Option<(&str, &str)>,
) -> Result<ClientConfig, TlsError> {
    let roots = ca.map(roots).transpose()?.unwrap_or_else(system_roots);
    let Some((chain, key)) = identity else {
        return Ok(builder(roots).with_no_client_auth());
    };
    let wrong = |detail| TlsError {
        member: "key",
        detail,
    };
    let chain = certificates("certificate", chain)?;
    let key = PrivateKeyDer::from_pem_slice(key.trim_start_matches('\u{feff}').as_bytes())
        .map_err(|_quotes| wrong("must be the PEM text of a private key without a passphrase"))?;
    builder(roots)
        .with_client_auth_cert(chain, key)
        .map_err(|_why| wrong("is not the key of `certificate`, or of a kind that cannot be used"))
}

pub(crate) fn builder(
    roots: RootCertStore,
) -> rustls::ConfigBuilder<ClientConfig, rustls::client::WantsClientCert> {
    ClientConfig::builder_with_provider(umbel_pki::provider())
        .with_safe_default_protocol_versions()
        .expect("our cryptography is for these versions")
        .with_root_certificates(roots)
}

pub(crate) fn system_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
}

fn roots(pem: &str) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates("ca", pem)? {
        roots.add(certificate).map_err(|_why| unreadable("ca"))?;
    }
    Ok(roots)
}

fn certificates(member: &'static str, pem: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let all = all.ok().filter(|all| !all.is_empty());
    all.ok_or_else(|| unreadable(member))
}

const fn unreadable(member: &'static str) -> TlsError {
    TlsError {
        member,
        detail: "is no certificate in PEM; in YAML write it after `|`, so that its lines stay",
    }
}
