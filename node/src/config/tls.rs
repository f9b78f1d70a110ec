//! `[tls]`: loads the files as the listeners do, so that a configuration that passes here is
//! usable.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use rustls::{
    Error as TlsError, RootCertStore, pki_types::CertificateDer, server::WebPkiClientVerifier,
    sign::CertifiedKey,
};

use super::{Config, ConfigError, raw, resolve::invalid_value};

/// See `[tls]`.
#[derive(Clone, Debug)]
pub struct Tls {
    pub ca: PathBuf,
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// A server's certificate chain and its key.
#[derive(Clone, Debug)]
pub struct CertificateFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

impl Config {
    /// Lists the certificate and key files of the listeners.
    pub(crate) fn tls_files(&self) -> impl Iterator<Item = &PathBuf> {
        let tls_paths = self
            .tls
            .iter()
            .flat_map(|tls| [&tls.ca, &tls.certificate, &tls.key]);
        let api_paths = self.api.iter().flat_map(|api_paths| {
            [
                &api_paths.certificate_files.certificate,
                &api_paths.certificate_files.key,
            ]
        });
        tls_paths.chain(api_paths)
    }

    /// Validates the current contents of these files.
    pub(crate) fn check_tls_files(&self) -> Result<(), ConfigError> {
        if let Some(Tls {
            ca,
            certificate,
            key,
        }) = self.tls.clone()
        {
            check_ca_file(&ca)?;
            check("tls", &CertificateFiles { certificate, key })?;
        }
        self.api
            .iter()
            .try_for_each(|api| check("api", &api.certificate_files))
    }
}

pub(super) fn resolve(raw: &raw::Tls) -> Result<Tls, ConfigError> {
    let ca = file("tls.ca", raw.ca.as_ref())?;
    let files = CertificateFiles {
        certificate: file("tls.certificate", raw.certificate.as_ref())?,
        key: file("tls.key", raw.key.as_ref())?,
    };

    check_ca_file(&ca)?;
    check("tls", &files)?;
    Ok(Tls {
        ca,
        certificate: files.certificate,
        key: files.key,
    })
}

/// Returns the HTTPS API's own certificate files, or the shared ones, which are validated with
/// `[tls]`.
pub(super) fn api_certificate_files(
    api: &raw::Api,
    tls: &raw::Tls,
) -> Result<CertificateFiles, ConfigError> {
    if api.certificate.is_none() && api.key.is_none() {
        return Ok(CertificateFiles {
            certificate: file("tls.certificate", tls.certificate.as_ref())?,
            key: file("tls.key", tls.key.as_ref())?,
        });
    }

    let files = CertificateFiles {
        certificate: file("api.certificate", api.certificate.as_ref())?,
        key: file("api.key", api.key.as_ref())?,
    };
    check("api", &files)?;
    Ok(files)
}

fn file(key: &str, path: Option<&PathBuf>) -> Result<PathBuf, ConfigError> {
    let hint = "a TLS listener needs it; `umbel ca init` and `umbel ca server` make one";
    let path = path.ok_or_else(|| invalid_value(key, hint))?;
    // Reading a pipe could block forever.
    if path.metadata().is_ok_and(|metadata| !metadata.is_file()) {
        return Err(invalid_value(
            key,
            format!("{} is not a file", path.display()),
        ));
    }
    Ok(path.clone())
}

/// Checks that the file holds usable client CAs.
fn check_ca_file(ca: &Path) -> Result<(), ConfigError> {
    let key = "tls.ca";
    let file = ca.display();
    let unusable_error =
        |error: &dyn std::fmt::Display| invalid_value(key, format!("{file}: {error}"));
    let mut roots = RootCertStore::empty();
    for certificate in
        umbel_pki::load_certificates(ca).map_err(|e| invalid_value(key, e.to_string()))?
    {
        roots
            .add(certificate)
            .map_err(|error| unusable_error(&error))?;
    }
    let provider = umbel_pki::provider();
    WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider)
        .build()
        .map_err(|error| unusable_error(&error))?;
    Ok(())
}

/// Checks that the chain starts with the server certificate and that the key matches it.
fn check(section: &str, files: &CertificateFiles) -> Result<(), ConfigError> {
    let chain_setting = format!("{section}.certificate");
    let key_setting = format!("{section}.key");
    let chain = umbel_pki::load_certificates(&files.certificate)
        .map_err(|e| invalid_value(&*chain_setting, e.to_string()))?;
    let key =
        umbel_pki::load_key(&files.key).map_err(|e| invalid_value(&*key_setting, e.to_string()))?;

    let provider = umbel_pki::provider();
    if let Err(error) = provider.key_provider.load_private_key(key.clone_key()) {
        return Err(invalid_value(
            key_setting,
            format!("{}: {error}", files.key.display()),
        ));
    }

    let check_key_match = |chain: Vec<CertificateDer<'static>>| {
        CertifiedKey::from_der(chain, key.clone_key(), &provider).map(drop)
    };
    let certificate_file = files.certificate.display();
    let key_file = files.key.display();
    match check_key_match(chain.clone()) {
        Ok(()) => Ok(()),
        Err(TlsError::InconsistentKeys(_)) => {
            let mut rest_of_chain = chain.into_iter().skip(1);
            Err(
                if rest_of_chain.any(|candidate| check_key_match(vec![candidate]).is_ok()) {
                    invalid_value(
                        chain_setting,
                        format!(
                            "{certificate_file}: the server's certificate has to come first, then the one that signed it"
                        ),
                    )
                } else {
                    invalid_value(
                        key_setting,
                        format!(
                            "{key_file} is not the key of the certificate in {certificate_file}"
                        ),
                    )
                },
            )
        },
        Err(error) => Err(invalid_value(
            chain_setting,
            format!("{certificate_file}: {error}"),
        )),
    }
}
