//! What a new device shows, and where.

use std::{
    collections::BTreeMap,
    fmt,
    path::{Path, PathBuf},
};

use zeroize::Zeroizing;

use crate::{Error, Result, Secret, certificate::Chain, key::Key};

/// What lets a new device in, and where. Certificates and keys are files in PEM.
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
    /// `POST /api/v1/devices/register` with a certificate for bootstrap. Needs a device id and the server.
    pub fn bootstrap(certificate: impl AsRef<Path>, key: impl AsRef<Path>) -> Self {
        Self(Way::Register(Proof::Certificate(Pair::new(
            certificate,
            key,
        ))))
    }

    /// The same with the token of somebody who may change devices.
    pub fn token(token: &str) -> Self {
        Self(Way::Register(Proof::Token(token.to_owned().into())))
    }

    /// EST (RFC 7030) with a certificate for bootstrap. Needs a device id and the server.
    pub fn est(certificate: impl AsRef<Path>, key: impl AsRef<Path>) -> Self {
        Self(Way::Est(Proof::Certificate(Pair::new(certificate, key))))
    }

    /// The same with a token.
    pub fn est_token(token: &str) -> Self {
        Self(Way::Est(Proof::Token(token.to_owned().into())))
    }

    /// Fleet provisioning by claim, as on AWS. The template gives the device its name.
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

    /// A certificate that is the device's own already: its maker's, or one of `umbel ca issue`. The files are copied, and no
    /// network is needed: the server learns of the device when it first connects. Its id is the common name unless one is given.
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
