//! Which key a device gets that has none.

use std::{fmt, str::FromStr};

use thiserror::Error;

/// A kind of key that can be made for a device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum KeyKind {
    /// Small, and cheap to verify in each handshake.
    #[default]
    P256,
    /// For who may use nothing weaker.
    P384,
    /// For devices that know nothing else. It takes a hundred times as long to make as the others.
    Rsa2048,
}

/// The word is no kind of key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the key type must be `p-256`, `p-384` or `rsa-2048`")]
pub struct KeyKindError;

impl KeyKind {
    /// Every kind.
    pub const ALL: [Self; 3] = [Self::P256, Self::P384, Self::Rsa2048];

    /// The word for it.
    pub const fn word(self) -> &'static str {
        match self {
            Self::P256 => "p-256",
            Self::P384 => "p-384",
            Self::Rsa2048 => "rsa-2048",
        }
    }
}

impl FromStr for KeyKind {
    type Err = KeyKindError;

    fn from_str(text: &str) -> Result<Self, KeyKindError> {
        let mut all = Self::ALL.into_iter();
        let same = all.find(|kind| kind.word().eq_ignore_ascii_case(text));
        same.ok_or(KeyKindError)
    }
}

impl fmt::Display for KeyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}
