//! Keys generated on behalf of a device or server.

use rcgen::{KeyPair, PublicKeyData as _, SubjectPublicKeyInfo};
use umbel_core::certificates::KeyKind;

use crate::{csr::SigningRequest, keys, signer::SignerError};

/// A newly generated key. Has no `Debug`, so that the key cannot be logged.
pub struct NewKey(pub(crate) KeyPair);

impl NewKey {
    /// Generates a key. RSA blocks for much of a second, and sometimes for several.
    pub fn generate(kind: KeyKind) -> Result<Self, SignerError> {
        Ok(Self(keys::generate_key(kind)?))
    }

    /// The key (PKCS #8, PEM).
    pub fn pem(&self) -> String {
        self.0.serialize_pem()
    }

    /// Returns a signing request for this key, without a common name.
    pub fn signing_request(&self) -> Result<SigningRequest, SignerError> {
        let public_key = SubjectPublicKeyInfo::from_der(&self.0.subject_public_key_info())?;
        Ok(SigningRequest::from_key(public_key))
    }

    pub(crate) fn into_pair(self) -> KeyPair {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use rustls_pki_types::{PrivateKeyDer, pem::PemObject as _};
    use umbel_core::{ids::DeviceId, time::Timestamp};

    use super::*;
    use crate::{CertificateAuthority, public_key};

    #[test]
    fn a_key_of_each_kind_is_signed_and_can_be_used_in_a_handshake() {
        let now = Timestamp::from_millis(1_790_000_000_000);
        let folder = tempfile::tempdir().unwrap();
        let device = DeviceId::parse("cam-1").unwrap();
        for kind in KeyKind::ALL {
            let ca_dir = folder.path().join(kind.as_str());
            let ca = CertificateAuthority::create_with(&ca_dir, "test", kind, now).unwrap();
            let key = NewKey::generate(kind).unwrap();
            let signed = ca.sign_device(&device, &key.signing_request().unwrap(), now);
            let signed = signed.unwrap();
            let reloaded = keys::read_key(&key.pem()).unwrap();
            assert_eq!(public_key(&signed.der), reloaded.subject_public_key_info());
            let chain = vec![signed.der.clone()];
            let private = PrivateKeyDer::from_pem_slice(key.pem().as_bytes()).unwrap();
            let certified_key =
                rustls::sign::CertifiedKey::from_der(chain, private, &crate::tls::provider());
            certified_key.unwrap_or_else(|error| panic!("{kind}: {error}"));
            ca.issue_server_with(&["localhost".to_owned()], kind, now)
                .unwrap();
            CertificateAuthority::load(&ca_dir).expect("the CA can be reloaded");
        }
    }
}
