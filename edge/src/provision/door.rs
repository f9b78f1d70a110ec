//! Provisioning methods and their credentials.

use std::{
    collections::BTreeMap,
    fmt,
    path::{Path, PathBuf},
};

use zeroize::Zeroizing;

use crate::{Error, Result, Secret, certificate::Chain, key::Key};

/// A provisioning method with its credentials. Certificates and keys are PEM files.
#[derive(Clone, Debug)]
pub struct Door(pub(super) ProvisioningMethod);

#[derive(Clone, Debug)]
pub(super) enum ProvisioningMethod {
    Register(Credential),
    Est(Credential),
    Claim(CertificateFiles, String, BTreeMap<String, String>),
    Certificate(CertificateFiles),
}

#[derive(Clone)]
pub(super) enum Credential {
    Certificate(CertificateFiles),
    Token(Zeroizing<String>),
}

#[derive(Clone, Debug)]
pub(super) struct CertificateFiles {
    certificate: PathBuf,
    key: PathBuf,
}

impl Door {
    /// Registers at `POST /api/v1/devices/register` with a bootstrap certificate. Requires a device ID and the server URL.
    pub fn bootstrap(certificate: impl AsRef<Path>, key: impl AsRef<Path>) -> Self {
        Self(ProvisioningMethod::Register(Credential::Certificate(
            CertificateFiles::new(certificate, key),
        )))
    }

    /// Registers like `bootstrap`, but with an API token that has permission to change devices.
    pub fn token(token: &str) -> Self {
        Self(ProvisioningMethod::Register(Credential::Token(
            token.to_owned().into(),
        )))
    }

    /// Uses EST (RFC 7030) with a bootstrap certificate. Requires a device ID and the server URL.
    pub fn est(certificate: impl AsRef<Path>, key: impl AsRef<Path>) -> Self {
        Self(ProvisioningMethod::Est(Credential::Certificate(
            CertificateFiles::new(certificate, key),
        )))
    }

    /// Uses EST with an API token. Requires a device ID and the server URL.
    pub fn est_token(token: &str) -> Self {
        Self(ProvisioningMethod::Est(Credential::Token(
            token.to_owned().into(),
        )))
    }

    /// Uses AWS fleet provisioning by claim. The template determines the device ID.
    pub fn claim(
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
        template: &str,
        parameters: impl IntoIterator<Item = (String, String)>,
    ) -> Self {
        let parameters = parameters.into_iter().collect();
        Self(ProvisioningMethod::Claim(
            CertificateFiles::new(certificate, key),
            template.to_owned(),
            parameters,
        ))
    }

    /// Uses a certificate that the device already has, from its manufacturer or from `umbel ca issue`.
    ///
    /// This copies the files and needs no network. The server learns of the device on its first connect. The device ID defaults
    /// to the certificate's common name.
    pub fn certificate(certificate: impl AsRef<Path>, key: impl AsRef<Path>) -> Self {
        Self(ProvisioningMethod::Certificate(CertificateFiles::new(
            certificate,
            key,
        )))
    }
}

impl CertificateFiles {
    fn new(certificate: impl AsRef<Path>, key: impl AsRef<Path>) -> Self {
        Self {
            certificate: certificate.as_ref().to_owned(),
            key: key.as_ref().to_owned(),
        }
    }

    pub(super) fn read(&self, secret: Option<&Secret>) -> Result<(Chain, Key)> {
        let chain = Chain::read(&self.certificate)?;
        let key = Key::read(&self.key, secret)?;
        if !key.matches(&chain) {
            let reason = format!("it is not the key of {}", self.certificate.display());
            return Err(Error::invalid(self.key.display(), reason));
        }
        Ok((chain, key))
    }
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Certificate(files) => files.fmt(f),
            Self::Token(_) => f.write_str("Token(..)"),
        }
    }
}
