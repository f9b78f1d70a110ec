//! Wire encoding between nodes: a format byte followed by bincode.
//!
//! bincode is not self-describing, so `untagged`, `flatten` and `skip_serializing_if` do not work.
//! The format byte versions the encoding, not the message. To change a message's shape, add an enum
//! variant.

use bincode::error::DecodeError;
use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use thiserror::Error;

/// Format of every message.
const FORMAT: u8 = 1;

/// Maximum size that a decoded message may declare. It exceeds a batch of the largest messages, and
/// is below the memory that a node can spare per peer.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;

const CONFIG: bincode::config::Configuration<
    bincode::config::LittleEndian,
    bincode::config::Varint,
    bincode::config::Limit<MESSAGE_BYTES_MAX>,
> = bincode::config::standard().with_limit::<MESSAGE_BYTES_MAX>();

/// A peer's message that cannot be decoded.
#[derive(Debug, Error)]
pub enum WireError {
    /// The input is empty: the format byte is missing.
    #[error("the message is empty")]
    Empty,
    /// Sent by a newer release, or not by Umbel.
    #[error("the message has format {found}, but this release reads formats up to {FORMAT}")]
    Format {
        /// The format byte found.
        found: u8,
    },
    /// The format is known, but the content does not decode.
    #[error("the message cannot be decoded: {0}")]
    Content(DecodeError),
    /// The message has trailing bytes.
    #[error("the message has {extra_bytes} bytes too many")]
    Trailing { extra_bytes: usize },
}

/// Encodes a message.
///
/// The size is not checked here. The link rejects messages above [`MESSAGE_BYTES_MAX`], so callers
/// that can reach the limit must split them.
///
/// # Panics
///
/// If bincode cannot represent the type. See the module documentation.
pub fn encode<T: Serialize>(message: &T) -> Bytes {
    let mut bytes = vec![FORMAT];
    bincode::serde::encode_into_std_write(message, &mut bytes, CONFIG)
        .expect("a message is plain data, and a vector takes every byte");
    bytes.into()
}

/// Decodes a message. Trailing bytes are an error.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, WireError> {
    let (&format, body) = bytes.split_first().ok_or(WireError::Empty)?;
    if format != FORMAT {
        return Err(WireError::Format { found: format });
    }
    let (message, bytes_read) =
        bincode::serde::decode_from_slice(body, CONFIG).map_err(WireError::Content)?;
    match body.len().saturating_sub(bytes_read) {
        0 => Ok(message),
        trailing => Err(WireError::Trailing {
            extra_bytes: trailing,
        }),
    }
}

/// Golden tests that keep the wire format compatible during rolling upgrades.
#[cfg(test)]
pub(crate) mod golden {
    use std::fmt::Debug;

    use super::*;

    /// Asserts that the message encodes to `golden` after the format byte, and round-trips.
    pub(crate) fn assert_golden<T: Serialize + DeserializeOwned + Debug>(
        message: &T,
        golden: &str,
    ) {
        let bytes = encode(message);
        assert_eq!(hex::encode(&bytes), format!("01{golden}"), "{message:?}");
        let decoded: T = decode(&bytes).expect("it reads what it writes");
        assert_eq!(format!("{decoded:?}"), format!("{message:?}"));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Message {
        Empty,
        Named { id: u64, text: Option<String> },
        Body(Bytes),
    }

    #[test]
    fn a_message_round_trips() {
        for message in [
            Message::Empty,
            Message::Named {
                id: u64::MAX,
                text: Some("umbel".into()),
            },
            Message::Body(Bytes::from_static(b"body")),
        ] {
            assert_eq!(decode::<Message>(&encode(&message)).unwrap(), message);
        }
    }

    #[test]
    fn unknown_format_and_trailing_bytes_are_rejected() {
        assert!(matches!(decode::<Message>(&[]), Err(WireError::Empty)));
        let mut bytes = encode(&Message::Empty).to_vec();
        bytes.push(0);
        assert!(matches!(
            decode::<Message>(&bytes),
            Err(WireError::Trailing { extra_bytes: 1 })
        ));
        bytes[0] = 2;
        assert!(matches!(
            decode::<Message>(&bytes),
            Err(WireError::Format { found: 2 })
        ));
    }

    #[test]
    fn a_huge_length_prefix_allocates_nothing() {
        // Variant 2, then a length of 2^62.
        let mut bytes = vec![FORMAT, 2, 253];
        bytes.extend_from_slice(&(1_u64 << 62).to_le_bytes());
        assert!(matches!(
            decode::<Message>(&bytes),
            Err(WireError::Content(_))
        ));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(mut bytes in proptest::collection::vec(any::<u8>(), 0..256)) {
            if let Some(first) = bytes.first_mut() {
                *first = FORMAT;
            }
            drop(decode::<Message>(&bytes));
            drop(decode::<Vec<(String, Bytes)>>(&bytes));
        }
    }
}
