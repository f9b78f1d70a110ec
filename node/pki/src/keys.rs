//! Generates private keys, and parses them from the common formats.

use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384};
use rustls_pki_types::{PrivateKeyDer, pem::PemObject as _};
use umbel_core::certificates::KeyKind;
use yasna::{construct_der, models::ObjectIdentifier};

use crate::rsa_key;

const RSA: &[u64] = &[1, 2, 840, 113_549, 1, 1, 1];
const ELLIPTIC: &[u64] = &[1, 2, 840, 10045, 2, 1];
/// P-256 and P-384.
const CURVES: [&[u64]; 2] = [&[1, 2, 840, 10045, 3, 1, 7], &[1, 3, 132, 0, 34]];

/// Generates a key of the default type.
pub(crate) fn new_key() -> Result<KeyPair, rcgen::Error> {
    generate_key(KeyKind::default())
}

pub(crate) fn generate_key(kind: KeyKind) -> Result<KeyPair, rcgen::Error> {
    match kind {
        KeyKind::P256 => KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256),
        KeyKind::P384 => KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384),
        KeyKind::Rsa2048 => rsa_key::new_key(),
    }
}

/// Parses a PEM key: PKCS #8, or the `RSA PRIVATE KEY` and `EC PRIVATE KEY` formats of `openssl`.
pub(crate) fn read_key(pem: &str) -> Result<KeyPair, rcgen::Error> {
    let malformed = |_| rcgen::Error::CouldNotParseKeyPair;
    match PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(malformed)? {
        PrivateKeyDer::Pkcs1(key) => {
            KeyPair::try_from(pkcs8(RSA, None, key.secret_pkcs1_der()).as_slice())
        },
        PrivateKeyDer::Sec1(key) => {
            let to_pkcs8 = |curve| pkcs8(ELLIPTIC, Some(curve), key.secret_sec1_der());
            let mut attempts = CURVES
                .into_iter()
                .map(|curve| KeyPair::try_from(to_pkcs8(curve).as_slice()));
            let key_pair = attempts.find_map(Result::ok);
            key_pair.ok_or(rcgen::Error::CouldNotParseKeyPair)
        },
        PrivateKeyDer::Pkcs8(key) => KeyPair::try_from(&key),
        _ => Err(rcgen::Error::CouldNotParseKeyPair),
    }
}

/// Wraps an algorithm-specific key in PKCS #8 (RFC 5958).
fn pkcs8(algorithm: &[u64], curve: Option<&[u64]>, key: &[u8]) -> Vec<u8> {
    construct_der(|writer| {
        writer.write_sequence(|writer| {
            writer.next().write_i64(0);
            writer.next().write_sequence(|writer| {
                writer
                    .next()
                    .write_oid(&ObjectIdentifier::from_slice(algorithm));
                match curve {
                    Some(curve) => {
                        let curve = ObjectIdentifier::from_slice(curve);
                        writer.next().write_oid(&curve);
                    },
                    None => writer.next().write_null(),
                }
            });
            writer.next().write_bytes(key);
        });
    })
}
