//! Keys that are made for somebody else: a device that has none, or a server.

use rcgen::{KeyPair, PublicKeyData as _, SubjectPublicKeyInfo};
use umbel_core::certificates::KeyKind;

use crate::{csr::SigningRequest, keys, signer::SignerError};

/// A key that was just made. There is no `Debug` for it, on purpose.
pub struct NewKey(KeyPair);

impl NewKey {
    /// Makes one. RSA blocks: it takes a good part of a second, and sometimes several.
    pub fn make(kind: KeyKind) -> Result<Self, SignerError> {
        Ok(Self(keys::new_key_of(kind)?))
    }

    /// The key (PKCS #8, PEM).
    pub fn pem(&self) -> String {
        self.0.serialize_pem()
    }

    /// What has it signed. It names nobody.
    pub fn request(&self) -> Result<SigningRequest, SignerError> {
        let public = SubjectPublicKeyInfo::from_der(&self.0.subject_public_key_info())?;
        Ok(SigningRequest::of_key(public))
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
    use crate::{Authority, public_key};

    #[test]
    fn a_key_of_each_kind_is_signed_and_can_be_used_in_a_handshake() {
        let now = Timestamp::from_millis(1_790_000_000_000);
        let folder = tempfile::tempdir().unwrap();
        let device = DeviceId::parse("cam-1").unwrap();
        for kind in KeyKind::ALL {
            let own = folder.path().join(kind.word());
            let authority = Authority::create_with(&own, "test", kind, now).unwrap();
            let key = NewKey::make(kind).unwrap();
            let signed = authority.sign_device(&device, &key.request().unwrap(), now);
            let signed = signed.unwrap();
            let again = keys::read_key(&key.pem()).unwrap();
            assert_eq!(public_key(&signed.der), again.subject_public_key_info());
            let chain = vec![signed.der.clone()];
            let private = PrivateKeyDer::from_pem_slice(key.pem().as_bytes()).unwrap();
            let fits =
                rustls::sign::CertifiedKey::from_der(chain, private, &crate::tls::provider());
            fits.unwrap_or_else(|error| panic!("{kind}: {error}"));
            authority
                .issue_server_with(&["localhost".to_owned()], kind, now)
                .unwrap();
            Authority::load(&own).expect("it can be read again");
        }
    }
}
