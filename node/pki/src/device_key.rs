//! The key of a device that somebody else signs for.

use std::path::{Path, PathBuf};

use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, PublicKeyData as _};
use rustls_pki_types::CertificateDer;
use umbel_core::{certificates::KeyKind, ids::DeviceId};

use crate::{ca::PkiError, files, identity::public_key, keys, signer::SignerError};

/// A key in a file. There is no `Debug` for it, on purpose.
pub struct DeviceKey {
    key: KeyPair,
    device: DeviceId,
    path: PathBuf,
}

impl DeviceKey {
    /// The key of a device in a file: made and written if there is none, readable by its owner only. One that is there is
    /// taken, of whatever kind.
    pub fn keep(path: &Path, device: &DeviceId, kind: KeyKind) -> Result<Self, PkiError> {
        let key = if path.exists() {
            let text = String::from_utf8_lossy(&files::read(path)?).into_owned();
            keys::read_key(&text).map_err(|_foreign| PkiError::Parse {
                path: path.to_owned(),
                detail: SignerError::Key.to_string(),
            })?
        } else {
            let key = keys::new_key_of(kind).map_err(SignerError::Sign)?;
            files::write(path, &key.serialize_pem(), true)?;
            key
        };
        Ok(Self {
            key,
            device: device.clone(),
            path: path.to_owned(),
        })
    }

    /// Where it lies.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether a certificate is for this key.
    pub fn fits(&self, certificate: &CertificateDer<'_>) -> bool {
        public_key(certificate) == self.key.subject_public_key_info()
    }

    /// A request for a certificate of the device (PKCS #10, PEM).
    pub fn request(&self) -> Result<String, PkiError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::CommonName, self.device.as_str());
        let request = params.serialize_request(&self.key);
        let pem = request.and_then(|request| request.pem());
        Ok(pem.map_err(SignerError::Sign)?)
    }
}

/// Writes a certificate so that a crash leaves a whole one or none.
pub fn write_certificate(path: &Path, pem: &str) -> Result<(), PkiError> {
    files::write(path, pem, false)
}

/// The same for a text that is for its owner alone.
pub fn write_secret(path: &Path, text: &str) -> Result<(), PkiError> {
    files::write(path, text, true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SigningRequest;

    #[test]
    fn a_device_that_asks_again_asks_with_the_same_key() {
        let folder = tempfile::tempdir().unwrap();
        let device = DeviceId::parse("cam-1").unwrap();
        let path = folder.path().join("certs/device.key");
        let asked = |kind| {
            let key = DeviceKey::keep(&path, &device, kind).unwrap();
            let request = key.request().unwrap();
            let read = SigningRequest::read(request.as_bytes()).unwrap();
            assert_eq!(read.common_name(), Some("cam-1"));
            key.key.serialize_pem()
        };
        assert_eq!(asked(KeyKind::P384), asked(KeyKind::P256));
    }
}
