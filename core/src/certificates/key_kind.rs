//! Key types for server-generated device keys.

use std::{fmt, str::FromStr};

use thiserror::Error;

/// The type of key to generate for a device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum KeyKind {
    /// Small, and cheap to verify in each handshake.
    #[default]
    P256,
    /// For deployments that forbid weaker keys.
    P384,
    /// For devices that support only RSA. Generation is about 100 times slower.
    Rsa2048,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the key type must be `p-256`, `p-384` or `rsa-2048`")]
pub struct KeyKindError;

impl KeyKind {
    pub const ALL: [Self; 3] = [Self::P256, Self::P384, Self::Rsa2048];

    pub const fn as_str(self) -> &'static str {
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
        let mut kinds = Self::ALL.into_iter();
        let matching_kind = kinds.find(|kind| kind.as_str().eq_ignore_ascii_case(text));
        matching_kind.ok_or(KeyKindError)
    }
}

impl fmt::Display for KeyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
