//! Encryption at rest for catalog secrets that must be recoverable, such as signing keys. Uses the
//! cluster's sealing key.

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use rand::RngExt as _;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use umbel_core::{cluster::Secret, provisioning::CaSpec};

/// The format version, which follows the prefix common to all ciphertexts.
const FORMAT: &str = "1:";

/// Encrypts and decrypts strings. Each ciphertext is bound to its `place` as associated data.
pub struct SecretCipher(LessSafeKey);

impl SecretCipher {
    /// Returns `None` if `key` is not a valid sealing key.
    pub fn new(key: &Secret) -> Option<Self> {
        let key = UnboundKey::new(&CHACHA20_POLY1305, key.expose()).ok()?;
        Some(Self(LessSafeKey::new(key)))
    }

    pub(crate) fn encrypt(&self, aad: &str, text: &str) -> Option<String> {
        // A random nonce is safe because each key encrypts few values.
        let nonce: [u8; NONCE_LEN] = rand::rng().random();
        let mut ciphertext = text.as_bytes().to_vec();
        let aad = Aad::from(aad.as_bytes());
        let unique_nonce = Nonce::assume_unique_for_key(nonce);
        let result = self
            .0
            .seal_in_place_append_tag(unique_nonce, aad, &mut ciphertext);
        result.ok()?;
        let encoded = BASE64.encode([nonce.as_slice(), &ciphertext].concat());
        Some(format!("{}{FORMAT}{encoded}", CaSpec::ENCRYPTED_PREFIX))
    }

    /// Returns `None` if the key or `aad` is wrong, or if the ciphertext was modified.
    pub fn decrypt(&self, aad: &str, ciphertext: &str) -> Option<String> {
        let encoded = ciphertext.strip_prefix(CaSpec::ENCRYPTED_PREFIX)?;
        let bytes = BASE64.decode(encoded.strip_prefix(FORMAT)?).ok()?;
        let (nonce, ciphertext) = bytes.split_at_checked(NONCE_LEN)?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
        let mut text = ciphertext.to_vec();
        let aad = Aad::from(aad.as_bytes());
        let text = self.0.open_in_place(nonce, aad, &mut text).ok()?;
        String::from_utf8(text.to_vec()).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sealer(byte: u8) -> SecretCipher {
        SecretCipher::new(&Secret::new(vec![byte; 32])).unwrap()
    }

    #[test]
    fn decryption_requires_the_same_key_and_associated_data() {
        let encrypted = sealer(1).encrypt("authority/a/key", "PRIVATE").unwrap();
        assert!(!encrypted.contains("PRIVATE"));
        let decrypt =
            |key_byte, associated_data| sealer(key_byte).decrypt(associated_data, &encrypted);
        assert_eq!(decrypt(1, "authority/a/key").as_deref(), Some("PRIVATE"));
        assert_eq!(decrypt(2, "authority/a/key"), None);
        assert_eq!(decrypt(1, "authority/b/key"), None);
        assert_ne!(
            sealer(1).encrypt("authority/a/key", "PRIVATE").unwrap(),
            encrypted
        );
        let mut tampered = encrypted.clone();
        tampered.replace_range(
            20..21,
            if encrypted[20..].starts_with('A') {
                "B"
            } else {
                "A"
            },
        );
        for text in [
            tampered.as_str(),
            "",
            "sealed:",
            "sealed:1:",
            "sealed:2:AAAA",
        ] {
            assert_eq!(sealer(1).decrypt("authority/a/key", text), None, "{text}");
        }
        assert!(SecretCipher::new(&Secret::new(vec![1])).is_none());
    }
}
