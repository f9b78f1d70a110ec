//! Encryption at rest: secrets of the catalog that have to be read again, such as keys that sign: sealed with the key of the cluster.

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use rand::Rng as _;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use umbel_core::{cluster::Secret, provisioning::Authority};

/// Behind the word that every sealed text begins with: how it was sealed.
const FORMAT: &str = "1:";

/// Seals and opens texts. A sealed text opens only at the place that it was sealed for.
pub struct Sealer(LessSafeKey);

impl Sealer {
    /// With the key of the cluster; `None` if it is none.
    pub fn new(key: &Secret) -> Option<Self> {
        let key = UnboundKey::new(&CHACHA20_POLY1305, key.expose()).ok()?;
        Some(Self(LessSafeKey::new(key)))
    }

    /// A text that nobody can read without the key.
    pub(crate) fn seal(&self, place: &str, text: &str) -> Option<String> {
        // Few texts are sealed with a key: chance does not repeat itself in them.
        let nonce: [u8; NONCE_LEN] = rand::rng().random();
        let mut sealed = text.as_bytes().to_vec();
        let place = Aad::from(place.as_bytes());
        let with = Nonce::assume_unique_for_key(nonce);
        let done = self.0.seal_in_place_append_tag(with, place, &mut sealed);
        done.ok()?;
        let digits = BASE64.encode([nonce.as_slice(), &sealed].concat());
        Some(format!("{}{FORMAT}{digits}", Authority::SEALED))
    }

    /// The text; `None` if it was sealed with another key, for another place, or changed since.
    pub fn open(&self, place: &str, sealed: &str) -> Option<String> {
        let digits = sealed.strip_prefix(Authority::SEALED)?;
        let bytes = BASE64.decode(digits.strip_prefix(FORMAT)?).ok()?;
        let (nonce, sealed) = bytes.split_at_checked(NONCE_LEN)?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
        let mut text = sealed.to_vec();
        let place = Aad::from(place.as_bytes());
        let text = self.0.open_in_place(nonce, place, &mut text).ok()?;
        String::from_utf8(text.to_vec()).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sealer(byte: u8) -> Sealer {
        Sealer::new(&Secret::new(vec![byte; 32])).unwrap()
    }

    #[test]
    fn a_sealed_text_opens_with_its_key_at_its_place_only() {
        let sealed = sealer(1).seal("authority/a/key", "PRIVATE").unwrap();
        assert!(!sealed.contains("PRIVATE"));
        let open = |byte, place| sealer(byte).open(place, &sealed);
        assert_eq!(open(1, "authority/a/key").as_deref(), Some("PRIVATE"));
        assert_eq!(open(2, "authority/a/key"), None);
        assert_eq!(open(1, "authority/b/key"), None);
        assert_ne!(
            sealer(1).seal("authority/a/key", "PRIVATE").unwrap(),
            sealed
        );
        let mut spoiled = sealed.clone();
        spoiled.replace_range(
            20..21,
            if sealed[20..].starts_with('A') {
                "B"
            } else {
                "A"
            },
        );
        for text in [
            spoiled.as_str(),
            "",
            "sealed:",
            "sealed:1:",
            "sealed:2:AAAA",
        ] {
            assert_eq!(sealer(1).open("authority/a/key", text), None, "{text}");
        }
        assert!(Sealer::new(&Secret::new(vec![1])).is_none());
    }
}
