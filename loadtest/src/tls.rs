//! Client TLS configuration.

use std::{path::Path, sync::Arc};

use anyhow::{Context as _, Result};
use rustls::{
    ClientConfig, RootCertStore,
    client::Resumption,
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
};

use crate::{assignment::Tls, worker::Tickets};

/// Returns a TLS configuration per client, and the server name to verify. Clients share one
/// configuration unless `resume` is set, in which case each has its own session tickets.
pub(crate) fn client_configs(
    tls: &Tls,
    resume: bool,
    clients: usize,
) -> Result<(Vec<Arc<ClientConfig>>, ServerName<'static>)> {
    let identity = tls.identity.as_ref();
    let identity = identity.map(|(certificate, key)| (certificate.as_path(), key.as_path()));
    let server_name = tls.server_name.clone().try_into()?;
    let mut config = ClientConfig::clone(&*client_config(&tls.ca, identity)?);
    config.resumption = Resumption::disabled();
    let shared_config = Arc::new(config);

    let resuming_config = || {
        let mut config = ClientConfig::clone(&shared_config);
        config.resumption = Resumption::store(Arc::new(Tickets::default()));
        Arc::new(config)
    };
    let configs = (0..clients).map(|_| {
        if resume {
            resuming_config()
        } else {
            Arc::clone(&shared_config)
        }
    });
    Ok((configs.collect(), server_name))
}

/// Builds a configuration that trusts one CA, with an optional client certificate.
pub(crate) fn client_config(
    ca: &Path,
    identity: Option<(&Path, &Path)>,
) -> Result<Arc<ClientConfig>> {
    let read = |(certificate, key): (&Path, &Path)| {
        let read = PrivateKeyDer::from_pem_file(key).with_context(|| key.display().to_string())?;
        anyhow::Ok((certificates(certificate)?, read))
    };
    config(certificates(ca)?, identity.map(read).transpose()?)
}

/// Builds a client configuration from PEM texts.
pub(crate) fn client_config_from_pem(
    ca: &str,
    certificate: &str,
    key: &str,
) -> Result<Arc<ClientConfig>> {
    let parse_pem =
        |text: &str| CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>();
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes())?;
    config(parse_pem(ca)?, Some((parse_pem(certificate)?, key)))
}

fn config(
    cas: Vec<CertificateDer<'static>>,
    identity: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
) -> Result<Arc<ClientConfig>> {
    let mut roots = RootCertStore::empty();
    for certificate in cas {
        roots.add(certificate)?;
    }

    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots);
    let config = match identity {
        Some((chain, key)) => builder.with_client_auth_cert(chain, key)?,
        None => builder.with_no_client_auth(),
    };
    Ok(Arc::new(config))
}

/// Pins the key exchange groups, so that results stay comparable if the library's defaults change.
#[expect(deprecated, reason = "devices offer no post-quantum key exchange")]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider {
        kx_groups: vec![ring::kx_group::X25519, ring::kx_group::SECP256R1],
        ..ring::default_provider()
    })
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    CertificateDer::pem_file_iter(path)
        .with_context(|| path.display().to_string())?
        .collect::<Result<_, _>>()
        .with_context(|| path.display().to_string())
}
