//! `[tls]`: its files are read and put together as the listeners will, so that what passes here can be offered.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use rustls::{
    Error as TlsError, RootCertStore, pki_types::CertificateDer, server::WebPkiClientVerifier,
    sign::CertifiedKey,
};

use super::{ConfigError, raw, resolve::wrong};

/// See `[tls]`.
#[derive(Clone, Debug)]
pub struct Tls {
    pub ca: PathBuf,
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// A server's certificate chain and its key.
#[derive(Clone, Debug)]
pub struct Pair {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

pub(super) fn resolve(raw: &raw::Tls) -> Result<Tls, ConfigError> {
    let ca = file("tls.ca", raw.ca.as_ref())?;
    let pair = Pair {
        certificate: file("tls.certificate", raw.certificate.as_ref())?,
        key: file("tls.key", raw.key.as_ref())?,
    };
    authorities(&ca)?;
    check("tls", &pair)?;
    Ok(Tls {
        ca,
        certificate: pair.certificate,
        key: pair.key,
    })
}

/// What our API offers over HTTPS: its own certificate, or the one of all listeners, which is judged with them.
pub(super) fn pair_of_api(api: &raw::Api, tls: &raw::Tls) -> Result<Pair, ConfigError> {
    if api.certificate.is_none() && api.key.is_none() {
        return Ok(Pair {
            certificate: file("tls.certificate", tls.certificate.as_ref())?,
            key: file("tls.key", tls.key.as_ref())?,
        });
    }
    let pair = Pair {
        certificate: file("api.certificate", api.certificate.as_ref())?,
        key: file("api.key", api.key.as_ref())?,
    };
    check("api", &pair)?;
    Ok(pair)
}

fn file(key: &str, path: Option<&PathBuf>) -> Result<PathBuf, ConfigError> {
    let missing = "a TLS listener needs it; `umbel ca init` and `umbel ca server` make one";
    let path = path.ok_or_else(|| wrong(key, missing))?;
    // Reading a pipe could take for ever.
    if path.metadata().is_ok_and(|found| !found.is_file()) {
        return Err(wrong(key, format!("{} is not a file", path.display())));
    }
    Ok(path.clone())
}

/// Certificates that can sign clients.
fn authorities(ca: &Path) -> Result<(), ConfigError> {
    let (key, file) = ("tls.ca", ca.display());
    let unusable = |error: &dyn std::fmt::Display| wrong(key, format!("{file}: {error}"));
    let mut roots = RootCertStore::empty();
    for one in umbel_pki::load_certificates(ca).map_err(|e| wrong(key, e.to_string()))? {
        roots.add(one).map_err(|error| unusable(&error))?;
    }
    let provider = umbel_pki::provider();
    WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider)
        .build()
        .map_err(|error| unusable(&error))?;
    Ok(())
}

/// A chain that begins with the server's certificate, and the key of that.
fn check(section: &str, pair: &Pair) -> Result<(), ConfigError> {
    let (of_chain, of_key) = (format!("{section}.certificate"), format!("{section}.key"));
    let chain = umbel_pki::load_certificates(&pair.certificate)
        .map_err(|e| wrong(&*of_chain, e.to_string()))?;
    let key = umbel_pki::load_key(&pair.key).map_err(|e| wrong(&*of_key, e.to_string()))?;
    let provider = umbel_pki::provider();
    if let Err(error) = provider.key_provider.load_private_key(key.clone_key()) {
        return Err(wrong(of_key, format!("{}: {error}", pair.key.display())));
    }
    let fits = |chain: Vec<CertificateDer<'static>>| {
        CertifiedKey::from_der(chain, key.clone_key(), &provider).map(drop)
    };
    let (certificate, key_file) = (pair.certificate.display(), pair.key.display());
    match fits(chain.clone()) {
        Ok(()) => Ok(()),
        Err(TlsError::InconsistentKeys(_)) => {
            let mut others = chain.into_iter().skip(1);
            Err(if others.any(|one| fits(vec![one]).is_ok()) {
                wrong(
                    of_chain,
                    format!(
                        "{certificate}: the server's certificate has to come first, then the one that signed it"
                    ),
                )
            } else {
                wrong(
                    of_key,
                    format!("{key_file} is not the key of the certificate in {certificate}"),
                )
            })
        },
        Err(error) => Err(wrong(of_chain, format!("{certificate}: {error}"))),
    }
}
