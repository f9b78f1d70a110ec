//! Tagged fields, which a record can gain without a new format.
//!
//! Bincode is positional, so a reader cannot skip a field that it does not know. A tagged field has
//! a number and a length instead. A record declares its tagged fields in its `layout!`.

use std::{collections::BTreeMap, sync::Arc};

use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::DeserializeOwned};
use thiserror::Error;

/// Maximum size of the tagged fields of one record. Readers enforce it, so it is part of the format.
pub const EXTENSIONS_BYTES_MAX: usize = 8 << 10;
/// The size that a field counts in addition to its value, for its tag and length.
const HEADER_BYTES: usize = 6;

/// Bounds what a damaged length can allocate. Bincode counts a decoded integer as up to 16 bytes.
const DECODED_BYTES_MAX: usize = 16 * EXTENSIONS_BYTES_MAX;
const CONFIG: Configuration<LittleEndian, Varint, Limit<DECODED_BYTES_MAX>> =
    bincode::config::standard().with_limit();

/// Encoded fields by tag. In a decoded record, these are the fields of later releases. Without
/// fields, it is one null pointer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extensions(Option<Arc<BTreeMap<u16, Bytes>>>);

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ExtensionError {
    #[error("the tagged fields have {0} bytes, but at most {EXTENSIONS_BYTES_MAX} are allowed")]
    TooLarge(usize),
    #[error("the field with tag {tag} is invalid: {reason}")]
    Invalid { tag: u16, reason: String },
}

impl Extensions {
    pub const NONE: Self = Self(None);

    fn new(fields: BTreeMap<u16, Bytes>) -> Result<Self, ExtensionError> {
        let extensions = Self((!fields.is_empty()).then(|| Arc::new(fields)));
        match extensions.size_bytes() {
            ..=EXTENSIONS_BYTES_MAX => Ok(extensions),
            bytes => Err(ExtensionError::TooLarge(bytes)),
        }
    }

    pub const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns an upper bound of the encoded size of the fields.
    pub fn size_bytes(&self) -> usize {
        let values = self.0.iter().flat_map(|fields| fields.values());
        values.map(|value| HEADER_BYTES + value.len()).sum()
    }

    /// Adds or replaces a field.
    pub fn with(self, tag: u16, value: &impl Serialize) -> Result<Self, ExtensionError> {
        let bytes = bincode::serde::encode_to_vec(value, CONFIG);
        let bytes = bytes.map_err(|error| invalid(tag, &error))?;
        let mut fields = self.0.map_or_default(Arc::unwrap_or_clone);
        fields.insert(tag, bytes.into());
        Self::new(fields)
    }

    /// Removes and decodes a field.
    pub fn take<T: DeserializeOwned>(&mut self, tag: u16) -> Result<Option<T>, ExtensionError> {
        let fields = self.0.as_mut().map(Arc::make_mut);
        let Some(bytes) = fields.and_then(|fields| fields.remove(&tag)) else {
            return Ok(None);
        };
        self.0.take_if(|fields| fields.is_empty());

        match bincode::serde::decode_from_slice(&bytes, CONFIG) {
            Ok((value, length)) if length == bytes.len() => Ok(Some(value)),
            Ok(_) => Err(invalid(tag, &"bytes are left over")),
            Err(error) => Err(invalid(tag, &error)),
        }
    }
}

fn invalid(tag: u16, reason: &impl ToString) -> ExtensionError {
    let reason = reason.to_string();
    ExtensionError::Invalid { tag, reason }
}

impl Serialize for Extensions {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let empty = BTreeMap::new();
        self.0.as_deref().unwrap_or(&empty).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Extensions {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::new(BTreeMap::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}

/// The encoding of an optional field together with the record's extensions.
///
/// The first two variants have the bytes of an `Option`, so a record without extensions keeps its
/// encoding. This needs no format byte, and therefore also works inside an RPC. Release 0.4 rejects
/// the third variant.
#[derive(Serialize, Deserialize)]
pub(crate) enum Carrier<T> {
    None,
    Some(T),
    Extended(Option<T>, Extensions),
}

impl<T> Carrier<T> {
    pub(crate) fn join(value: Option<T>, extensions: &Extensions) -> Self {
        if extensions.is_empty() {
            value.map_or(Self::None, Self::Some)
        } else {
            Self::Extended(value, extensions.clone())
        }
    }

    pub(crate) fn split(self) -> (Option<T>, Extensions) {
        match self {
            Self::None => (None, Extensions::NONE),
            Self::Some(value) => (Some(value), Extensions::NONE),
            Self::Extended(value, extensions) => (value, extensions),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::layout::layout;

    /// A record as release 0.4 declares it.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Plain {
        note: Option<String>,
        count: u8,
    }

    #[derive(Debug, PartialEq)]
    struct Older {
        note: Option<String>,
        count: u8,
        extensions: Extensions,
    }

    layout!(Older {
        note + extensions {
            write: Carrier::join(note.as_ref(), extensions),
            read: Carrier::split,
        },
        count,
    });

    #[derive(Clone, Debug, PartialEq)]
    struct Newer {
        note: Option<String>,
        count: u8,
        owner: Option<String>,
        limits: Option<Vec<u64>>,
        extensions: Extensions,
    }

    layout!(Newer {
        note + extensions {
            write: Carrier::join(note.as_ref(), extensions),
            read: Carrier::split,
        },
        count,
    } tagged in extensions {
        1 => owner,
        2 => limits,
    });

    pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
        bincode::serde::encode_to_vec(value, CONFIG).unwrap()
    }

    pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
        let decoded = bincode::serde::decode_from_slice(bytes, CONFIG);
        Ok(decoded.map_err(|error| error.to_string())?.0)
    }

    /// A field that no record of this release knows.
    pub(crate) fn unknown_field() -> Extensions {
        Extensions::NONE.with(999, &"x").unwrap()
    }

    /// Encodes and decodes a record, and checks that no prefix of its encoding decodes.
    pub(crate) fn round_trip<T: Serialize + DeserializeOwned>(record: &T) -> T {
        let bytes = encode(record);
        for length in 0..bytes.len() {
            assert!(decode::<T>(&bytes[..length]).is_err(), "length {length}");
        }
        decode(&bytes).unwrap()
    }

    fn newer(note: Option<&str>, owner: Option<&str>) -> Newer {
        Newer {
            note: note.map(str::to_owned),
            count: 7,
            owner: owner.map(str::to_owned),
            limits: None,
            extensions: Extensions::NONE,
        }
    }

    #[test]
    fn a_record_without_tagged_fields_keeps_its_positional_encoding() {
        for note in [None, Some("n")] {
            let plain = Plain {
                note: note.map(str::to_owned),
                count: 7,
            };
            assert_eq!(encode(&newer(note, None)), encode(&plain));
            assert_eq!(decode(&encode(&plain)), Ok(newer(note, None)));
        }
        assert_eq!(size_of::<Extensions>(), size_of::<usize>());
    }

    #[test]
    fn an_older_reader_keeps_the_tagged_fields_of_a_record_that_it_rewrites() {
        let original = newer(Some("n"), Some("ann"));
        let bytes = encode(&original);
        assert_eq!(hex::encode(&bytes), "0201016e01010403616e6e07");
        assert!(decode::<Plain>(&bytes).is_err());

        let mut older: Older = decode(&bytes).unwrap();
        older.note = None;
        assert_eq!(decode(&encode(&older)), Ok(newer(None, Some("ann"))));
    }

    #[test]
    fn tagged_fields_are_bounded_when_written_and_when_read() {
        // The length of the list takes three bytes, and each number one.
        let mut record = newer(None, None);
        record.limits = Some(vec![1; EXTENSIONS_BYTES_MAX - HEADER_BYTES - 3]);
        assert_eq!(decode(&encode(&record)), Ok(record.clone()));

        record.owner = Some(String::new());
        let error = bincode::serde::encode_to_vec(&record, CONFIG).unwrap_err();
        assert!(error.to_string().contains("8199 bytes"), "{error}");

        let oversized = BTreeMap::from([(1_u16, vec![0_u8; EXTENSIONS_BYTES_MAX])]);
        let error = decode::<Extensions>(&encode(&oversized)).unwrap_err();
        assert!(error.contains("at most 8192"), "{error}");
    }

    #[test]
    fn a_known_tag_with_a_value_of_another_type_is_an_error() {
        let short = Extensions::NONE.with(1, &9_u8);
        let long = Extensions::NONE.with(1, &("ann", 0_u8));
        for extensions in [short, long] {
            let older = Older {
                note: None,
                count: 7,
                extensions: extensions.unwrap(),
            };
            let error = decode::<Newer>(&encode(&older)).unwrap_err();
            assert!(error.contains("tag 1 is invalid"), "{error}");
        }
    }
}
