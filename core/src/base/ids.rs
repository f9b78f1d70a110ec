//! Validated identifiers. Downstream code does not need to check them again.

use std::{fmt, str::FromStr, sync::Arc};

use serde::{Deserialize, Serialize};
use thiserror::Error;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// An invalid identifier. `kind` names the type of identifier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum IdError {
    #[error("{kind} is empty")]
    Empty { kind: &'static str },
    #[error("{kind} is longer than {max} bytes")]
    TooLong { kind: &'static str, max: usize },
    /// The text holds a character outside the allowed set.
    #[error("{kind} contains a character that is not allowed")]
    Character { kind: &'static str },
}

fn check(
    kind: &'static str,
    text: &str,
    max_bytes: usize,
    is_allowed_char: fn(char) -> bool,
) -> Result<(), IdError> {
    if text.is_empty() {
        return Err(IdError::Empty { kind });
    }
    if text.len() > max_bytes {
        return Err(IdError::TooLong {
            kind,
            max: max_bytes,
        });
    }
    if !text.chars().all(is_allowed_char) {
        return Err(IdError::Character { kind });
    }
    Ok(())
}

fn is_thing_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, ':' | '_' | '-')
}

macro_rules! text_id {
    ($(#[$doc:meta])* $name:ident, $kind:literal, $max:expr, $allowed:expr) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
        #[serde(try_from = "String")]
        pub struct $name(Arc<str>);

        impl $name {
            /// Maximum length in bytes.
            pub const MAX_BYTES: usize = $max;

            /// Validates and wraps a string.
            pub fn parse(text: &str) -> Result<Self, IdError> {
                check($kind, text, $max, $allowed)?;
                Ok(Self(Arc::from(text)))
            }

            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(&self.0)
            }
        }

        impl FromStr for $name {
            type Err = IdError;

            fn from_str(text: &str) -> Result<Self, IdError> {
                Self::parse(text)
            }
        }

        impl TryFrom<String> for $name {
            type Error = IdError;

            fn try_from(text: String) -> Result<Self, IdError> {
                Self::parse(&text)
            }
        }

        impl From<$name> for String {
            fn from(id: $name) -> Self {
                id.0.as_ref().to_owned()
            }
        }

        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.0, f)
            }
        }
    };
}

text_id!(
    /// A device, in AWS terms a thing name: 1–128 of `[a-zA-Z0-9:_-]`.
    DeviceId,
    "device id",
    128,
    is_thing_name_char
);

text_id!(
    /// An MQTT client ID: 1–128 bytes of UTF-8 without control characters. Each connection acts for
    /// one client. A client whose ID is a [`DeviceId`] may act for that device.
    ClientId,
    "client id",
    128,
    |c| !c.is_control()
);

text_id!(
    /// The name of a named shadow: 1–64 of `[a-zA-Z0-9:_$-]`.
    ShadowName,
    "shadow name",
    64,
    |c| is_thing_name_char(c) || c == '$'
);

text_id!(
    /// An opaque event ID chosen by the device: 1–128 bytes of UTF-8 without control characters.
    EventId,
    "event id",
    128,
    |c| !c.is_control()
);

text_id!(
    /// The person whom an event is about, by a pseudonym such as an employee number: 1–128 bytes without control characters.
    PersonId,
    "person id",
    128,
    |c| !c.is_control()
);

impl ClientId {
    pub(crate) fn shared_text(&self) -> Arc<str> {
        Arc::clone(&self.0)
    }

    /// Returns a hash that is the same in every release, so that it can be stored.
    pub fn stable_hash(&self, seed: u64) -> u64 {
        xxh3_64_with_seed(self.as_str().as_bytes(), seed)
    }

    /// Converts the ID if it is also a valid device ID.
    pub fn as_device(&self) -> Option<DeviceId> {
        check(
            "device id",
            &self.0,
            DeviceId::MAX_BYTES,
            is_thing_name_char,
        )
        .is_ok()
        .then(|| DeviceId(Arc::clone(&self.0)))
    }
}

impl From<DeviceId> for ClientId {
    /// Every device id is a valid client id.
    fn from(id: DeviceId) -> Self {
        Self(id.0)
    }
}

/// A shard: one ordered, replicated log and the state applied from it.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct ShardId(pub u16);

impl ShardId {
    /// The meta group, which stores the cluster metadata. No key hashes to it.
    pub const META: Self = Self(u16::MAX);

    /// The shard of a key (device id, client id or topic) in a cluster of `shard_count` shards: XXH3-64, seed 0,
    /// modulo `shard_count`. Published and stable: clients and other languages may compute it.
    pub fn for_key(key: &str, shard_count: u16) -> Self {
        let bucket = xxh3_64(key.as_bytes()) % u64::from(shard_count.max(1));
        Self(u16::try_from(bucket).unwrap_or_default())
    }
}

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::META {
            f.write_str("meta")
        } else {
            fmt::Display::fmt(&self.0, f)
        }
    }
}

/// A node of the cluster. Never reused.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// The Raft term in which a node owns a shard. Every effect that leaves an owner carries it.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Term(pub u64);

/// Counts the accepted connections of one client. Never repeats; a higher epoch takes over.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct SessionEpoch(pub u64);

impl SessionEpoch {
    /// Returns the epoch of the next connection.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// The name of a resource: 1–128 of `a-z A-Z 0-9 _ . : @ + = , -`, beginning with a letter, a digit or `_`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Name(Arc<str>);

/// An invalid resource name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error(
    "a name must have 1 to {} characters of a-z A-Z 0-9 _ . : @ + = , - and begin with a letter, a digit or _",
    Name::BYTES_MAX
)]
pub struct NameError;

impl Name {
    pub const BYTES_MAX: usize = 128;

    /// Validates and wraps a string.
    pub fn parse(text: &str) -> Result<Self, NameError> {
        let is_word_char = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
        let has_valid_start = text.bytes().next().is_some_and(is_word_char);
        let has_valid_chars = text
            .bytes()
            .all(|byte| is_word_char(byte) || b".:@+=,-".contains(&byte));
        if has_valid_start && has_valid_chars && text.len() <= Self::BYTES_MAX {
            Ok(Self(Arc::from(text)))
        } else {
            Err(NameError)
        }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Name {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        Self::parse(text)
    }
}

impl TryFrom<String> for Name {
    type Error = NameError;

    fn try_from(text: String) -> Result<Self, NameError> {
        Self::parse(&text)
    }
}

impl From<Name> for String {
    fn from(name: Name) -> Self {
        name.0.as_ref().to_owned()
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thing_names_follow_the_aws_pattern() {
        for good in ["a", "Camera_7:front-door", &"x".repeat(128)] {
            assert!(DeviceId::parse(good).is_ok(), "{good}");
        }
        for bad in ["", "a/b", "a+b", "a b", "ä", &"x".repeat(129)] {
            assert!(DeviceId::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn client_ids_allow_more_characters_than_device_ids() {
        let client = ClientId::parse("app/1 ü").expect("valid client id");
        assert_eq!(client.as_device(), None);
        assert!(ClientId::parse("a\nb").is_err());
    }

    #[test]
    fn shard_hash_is_published_and_stable() {
        assert_eq!(
            xxh3_64(b"device-1") % 64,
            u64::from(ShardId::for_key("device-1", 64).0)
        );
        assert_eq!(ShardId::for_key("anything", 0), ShardId(0));
    }
}
