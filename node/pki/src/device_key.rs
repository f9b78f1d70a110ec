//! A device's private key, and the CSR for it.

use std::path::{Path, PathBuf};

use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, PublicKeyData as _};
use rustls_pki_types::CertificateDer;
use umbel_core::{certificates::KeyKind, ids::DeviceId};

use crate::{ca::PkiError, files, identity::public_key, keys, signer::SignerError};

/// A private key stored in a file. Has no `Debug`, so that the key cannot be logged.
pub struct DeviceKey {
    key: KeyPair,
    device: DeviceId,
    path: PathBuf,
}

impl DeviceKey {
    /// Loads the key at `path`, regardless of its type. If there is none, generates one and writes
    /// it with owner-only permissions.
    pub fn load_or_create(path: &Path, device: &DeviceId, kind: KeyKind) -> Result<Self, PkiError> {
        let key = if path.exists() {
            let text = String::from_utf8_lossy(&files::read(path)?).into_owned();
            keys::read_key(&text).map_err(|_error| PkiError::Parse {
                path: path.to_owned(),
                detail: SignerError::Key.to_string(),
            })?
        } else {
            let key = keys::generate_key(kind).map_err(SignerError::Sign)?;
            files::write(path, &key.serialize_pem(), true)?;
            key
        };

        Ok(Self {
            key,
            device: device.clone(),
            path: path.to_owned(),
        })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns whether the certificate was issued for this key.
    pub fn matches(&self, certificate: &CertificateDer<'_>) -> bool {
        public_key(certificate) == self.key.subject_public_key_info()
    }

    /// Creates a CSR for the device (PKCS #10, PEM).
    pub fn create_csr(&self) -> Result<String, PkiError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::CommonName, self.device.as_str());
        let csr = params.serialize_request(&self.key);
        let pem = csr.and_then(|csr| csr.pem());
        Ok(pem.map_err(SignerError::Sign)?)
    }
}

/// Writes a certificate atomically.
pub fn write_certificate(path: &Path, pem: &str) -> Result<(), PkiError> {
    files::write(path, pem, false)
}

/// Writes a secret atomically, with owner-only permissions.
pub fn write_secret(path: &Path, text: &str) -> Result<(), PkiError> {
    files::write(path, text, true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SigningRequest;

    #[test]
    fn a_repeated_csr_reuses_the_key() {
        let folder = tempfile::tempdir().unwrap();
        let device = DeviceId::parse("cam-1").unwrap();
        let path = folder.path().join("certs/device.key");
        let key_after_csr = |kind| {
            let key = DeviceKey::load_or_create(&path, &device, kind).unwrap();
            let csr = key.create_csr().unwrap();
            let parsed = SigningRequest::read(csr.as_bytes()).unwrap();
            assert_eq!(parsed.common_name(), Some("cam-1"));
            key.key.serialize_pem()
        };
        assert_eq!(key_after_csr(KeyKind::P384), key_after_csr(KeyKind::P256));
    }
}
