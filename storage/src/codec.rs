//! Versioned and checksummed encodings. This is the only module that uses bincode.
//!
//! A *record* is a format byte followed by a bincode body. The reader specifies the formats it
//! supports. A *checksummed* value is a format byte, a CRC32 over key and value, and the value.
//! Rows on disk are checksummed to detect flipped bits and values stored under the wrong key. No
//! input causes a panic.

use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use thiserror::Error;

/// Maximum record size. Larger lengths are rejected before allocating.
pub const RECORD_BYTES_MAX: usize = 16 << 20;

/// Initial buffer capacity. Most records fit without a reallocation.
const EXPECTED_BYTES: usize = 512;

const CHECKSUM_FORMAT: u8 = 1;
pub(crate) const CHECKSUM_HEADER_BYTES: usize = 5;

type Config = Configuration<LittleEndian, Varint, Limit<RECORD_BYTES_MAX>>;

const CONFIG: Config = bincode::config::standard().with_limit::<RECORD_BYTES_MAX>();

/// An encoding or decoding failure.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum CodecError {
    /// There are no bytes, or fewer than any value has.
    #[error("{0} bytes are too few")]
    TooShort(usize),
    /// The format byte is not one this release reads.
    #[error("unknown format {0}")]
    Format(u8),
    #[error("checksum does not match")]
    Checksum,
    /// The body does not decode, or has bytes left over.
    #[error("body cannot be decoded: {0}")]
    Body(String),
    /// The value is larger than a record may be.
    #[error("value cannot be encoded: {0}")]
    Encode(String),
}

/// Encodes a value, prefixed with its format byte.
pub fn encode<T: Serialize>(format: u8, value: &T) -> Result<Vec<u8>, CodecError> {
    let mut bytes = Vec::with_capacity(EXPECTED_BYTES);
    bytes.push(format);
    bincode::serde::encode_into_std_write(value, &mut bytes, CONFIG)
        .map_err(|error| CodecError::Encode(error.to_string()))?;
    if bytes.len() > RECORD_BYTES_MAX {
        return Err(CodecError::Encode(format!("{} bytes", bytes.len())));
    }
    Ok(bytes)
}

/// Splits the format byte from the body. The caller matches on the format and decodes the type of that format.
pub fn split_format(bytes: &[u8]) -> Result<(u8, &[u8]), CodecError> {
    match bytes.split_first() {
        Some((format, body)) => Ok((*format, body)),
        None => Err(CodecError::TooShort(0)),
    }
}

/// Decodes a body. Trailing bytes are an error.
pub fn decode_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, CodecError> {
    let (value, consumed) = bincode::serde::decode_from_slice(body, CONFIG)
        .map_err(|error| CodecError::Body(error.to_string()))?;
    reject_trailing_bytes(value, consumed, body)
}

/// Decodes a body into a type that borrows from it. Trailing bytes are an error.
pub fn decode_borrowed<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, CodecError> {
    let (value, consumed) = bincode::serde::borrow_decode_from_slice(body, CONFIG)
        .map_err(|error| CodecError::Body(error.to_string()))?;
    reject_trailing_bytes(value, consumed, body)
}

fn reject_trailing_bytes<T>(value: T, consumed: usize, body: &[u8]) -> Result<T, CodecError> {
    if consumed == body.len() {
        Ok(value)
    } else {
        Err(CodecError::Body(format!(
            "{} bytes left over",
            body.len() - consumed
        )))
    }
}

/// Decodes a record of the one format given.
pub fn decode<T: DeserializeOwned>(format: u8, bytes: &[u8]) -> Result<T, CodecError> {
    match split_format(bytes)? {
        (actual, body) if actual == format => decode_body(body),
        (actual, _) => Err(CodecError::Format(actual)),
    }
}

/// Puts format byte and checksum in front of a value that is stored under `key`.
pub fn add_checksum(key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(CHECKSUM_HEADER_BYTES + value.len());
    bytes.push(CHECKSUM_FORMAT);
    bytes.extend_from_slice(&checksum(key, value).to_le_bytes());
    bytes.extend_from_slice(value);
    bytes
}

/// Verifies the checksum against `key` and returns the value.
pub fn verify_checksum<'a>(key: &[u8], bytes: &'a [u8]) -> Result<&'a [u8], CodecError> {
    let Some(([format, crc @ ..], value)) = bytes.split_first_chunk::<CHECKSUM_HEADER_BYTES>()
    else {
        return Err(CodecError::TooShort(bytes.len()));
    };
    if *format != CHECKSUM_FORMAT {
        return Err(CodecError::Format(*format));
    }
    if u32::from_le_bytes(*crc) != checksum(key, value) {
        return Err(CodecError::Checksum);
    }
    Ok(value)
}

/// CRC32 over format, key length, key and value; the length keeps key and value apart.
fn checksum(key: &[u8], value: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&[CHECKSUM_FORMAT]);
    hasher.update(&(key.len() as u64).to_le_bytes());
    hasher.update(key);
    hasher.update(value);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_hostile_length_is_refused_without_allocating() {
        let mut bytes = vec![1, 253];
        bytes.extend_from_slice(&u64::MAX.to_le_bytes());
        assert!(matches!(
            decode::<Vec<u8>>(1, &bytes),
            Err(CodecError::Body(_))
        ));
        let too_large = vec![0u8; RECORD_BYTES_MAX + 1];
        assert!(matches!(encode(1, &too_large), Err(CodecError::Encode(_))));
    }

    /// Every row on disk has this prefix.
    #[test]
    fn golden_sample_of_a_checksummed_value() {
        let sealed = add_checksum(b"key", b"value");
        assert_eq!(
            sealed,
            [&[1, 131, 162, 246, 196], b"value".as_slice()].concat()
        );
        assert_eq!(verify_checksum(b"key", &sealed), Ok(b"value".as_slice()));
    }

    #[test]
    fn checksum_detects_every_flipped_bit() {
        let sealed = add_checksum(b"key", b"some value");
        assert_eq!(
            verify_checksum(b"key", &sealed),
            Ok(b"some value".as_slice())
        );
        assert_eq!(verify_checksum(b"kez", &sealed), Err(CodecError::Checksum));
        for bit in 0..sealed.len() * 8 {
            let mut damaged = sealed.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(verify_checksum(b"key", &damaged).is_err(), "bit {bit}");
        }
        for length in 0..sealed.len() {
            assert!(
                verify_checksum(b"key", &sealed[..length]).is_err(),
                "length {length}"
            );
        }
    }

    proptest! {
        #[test]
        fn records_round_trip_and_use_every_byte(value: (u64, String, Vec<u8>, Option<bool>)) {
            let bytes = encode(7, &value).expect("small value");
            prop_assert_eq!(&decode::<(u64, String, Vec<u8>, Option<bool>)>(7, &bytes), &Ok(value));
            let mut longer = bytes.clone();
            longer.push(0);
            prop_assert!(decode::<(u64, String, Vec<u8>, Option<bool>)>(7, &longer).is_err());
            for length in 0..bytes.len() {
                let shorter = &bytes[..length];
                prop_assert!(decode::<(u64, String, Vec<u8>, Option<bool>)>(7, shorter).is_err());
            }
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
            prop_assert!(verify_checksum(b"k", &bytes).is_err());
            if let Ok(value) = decode::<Vec<(String, u32)>>(1, &bytes) {
                prop_assert!(value.len() <= bytes.len());
            }
        }
    }
}
