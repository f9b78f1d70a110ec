//! Gossip encryption keys and their rotation.

use std::fmt;

/// Bytes of a secret.
pub const SECRET_BYTES: usize = 32;
/// Maximum number of accepted keys. A rotation needs two.
const KEYS_MAX: usize = 4;

/// One secret and the number by which packets name it.
#[derive(Clone, PartialEq, Eq)]
pub struct Key {
    pub id: u32,
    pub secret: [u8; SECRET_BYTES],
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.id)
    }
}

/// The current encryption key and all accepted decryption keys.
///
/// Rotation has three steps, each completed on all nodes before the next: accept the new key,
/// encrypt with it, and remove the old key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keys {
    current: Key,
    others: Vec<Key>,
}

impl Keys {
    /// Encrypts with `current`. Decrypts with `current` and the first three of `others`.
    pub fn new(current: Key, mut others: Vec<Key>) -> Self {
        others.truncate(KEYS_MAX - 1);
        Self { current, others }
    }

    pub(super) fn current(&self) -> (u32, &[u8]) {
        (self.current.id, &self.current.secret)
    }

    pub(super) fn secret_for(&self, id: u32) -> Option<&[u8]> {
        let mut keys = std::iter::once(&self.current).chain(&self.others);
        keys.find(|key| key.id == id).map(|key| &key.secret[..])
    }
}
