//! The token signatures of AWS custom authorizers.

use ring::signature::{RSA_PKCS1_2048_8192_SHA256, UnparsedPublicKey};
use rustls_pki_types::{SubjectPublicKeyInfoDer, pem::PemObject as _};
use x509_parser::{prelude::FromDer as _, public_key::PublicKey, x509::SubjectPublicKeyInfo};

/// An RSA public key of at least 2,048 bits.
#[derive(Debug)]
pub struct TokenKey(UnparsedPublicKey<Vec<u8>>);

impl TokenKey {
    pub fn from_pem(pem: &str) -> Option<Self> {
        let der =
            SubjectPublicKeyInfoDer::from_pem_slice(pem.trim_start_matches('\u{feff}').as_bytes())
                .ok()?;
        let (_, key) = SubjectPublicKeyInfo::from_der(&der).ok()?;
        matches!(key.parsed(), Ok(PublicKey::RSA(rsa)) if rsa.key_size() >= 2048).then(|| {
            Self(UnparsedPublicKey::new(
                &RSA_PKCS1_2048_8192_SHA256,
                key.subject_public_key.data.to_vec(),
            ))
        })
    }

    pub fn has_signed(&self, token: &str, signature: &[u8]) -> bool {
        self.0.verify(token.as_bytes(), signature).is_ok()
    }
}
