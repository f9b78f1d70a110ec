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
pub struct Door(pub(super) Way);

#[derive(Clone, Debug)]
pub(super) enum Way {
    Register(Proof),
    Est(Proof),
    Claim(Pair, String, BTreeMap<String, String>),
    Certificate(Pair),
}

#[derive(Clone)]
pub(super) enum Proof {
    Certificate(Pair),
    Token(Zeroizing<String>),
}

#[derive(Clone, Debug)]
pub(super) struct Pair {
    certificate: PathBuf,
    key: PathBuf,
}

impl Door {
    /// Registers at `POST /api/v1/devices/register` with a bootstrap certificate. Requires a device ID and the server URL.
    pub fn bootstrap(certificate: impl AsRef<Path>, key: impl AsRef<Path>) -> Self {
        Self(Way::Register(Proof::Certificate(Pair::new(
            certificate,
            key,
        ))))
    }

    /// Registers like `bootstrap`, but with an API token that has permission to change devices.
    pub fn token(token: &str) -> Self {
        Self(Way::Register(Proof::Token(token.to_owned().into())))
    }

    /// Uses EST (RFC 7030) with a bootstrap certificate. Requires a device ID and the server URL.
    pub fn est(certificate: impl AsRef<Path>, key: impl AsRef<Path>) -> Self {
        Self(Way::Est(Proof::Certificate(Pair::new(certificate, key))))
    }

    /// Uses EST with an API token. Requires a device ID and the server URL.
    pub fn est_token(token: &str) -> Self {
        Self(Way::Est(Proof::Token(token.to_owned().into())))
    }

    /// Uses AWS fleet provisioning by claim. The template determines the device ID.
    pub fn claim(
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
        template: &str,
        parameters: impl IntoIterator<Item = (String, String)>,
    ) -> Self {
        let parameters = parameters.into_iter().collect();
        Self(Way::Claim(
            Pair::new(certificate, key),
            template.to_owned(),
            parameters,
        ))
    }

    /// Uses a certificate that the device already has, from its manufacturer or from `umbel ca issue`.
    ///
    /// This copies the files and needs no network. The server learns of the device on its first connect. The device ID defaults
    /// to the certificate's common name.
    pub fn certificate(certificate: impl AsRef<Path>, key: impl AsRef<Path>) -> Self {
        Self(Way::Certificate(Pair::new(certificate, key)))
    }
}

impl Pair {
    fn new(certificate: impl AsRef<Path>, key: impl AsRef<Path>) -> Self {
        Self {
            certificate: certificate.as_ref().to_owned(),
            key: key.as_ref().to_owned(),
        }
    }

    pub(super) fn read(&self, secret: Option<&Secret>) -> Result<(Chain, Key)> {
        let (chain, key) = (
            Chain::read(&self.certificate)?,
            Key::read(&self.key, secret)?,
        );
        if !key.fits(&chain) {
            let reason = format!("it is not the key of {}", self.certificate.display());
            return Err(Error::invalid(self.key.display(), reason));
        }
        Ok((chain, key))
    }
}

impl fmt::Debug for Proof {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Certificate(pair) => pair.fmt(to),
            Self::Token(_) => to.write_str("Token(..)"),
        }
    }
}
