//! Intent record: the applied position and the planned changes, written before the rows of a batch.
//!
//! sled recovers a prefix of its operations, so the last batch can be partial after a crash. The
//! intent lists the batch's rows with their old and new hashes, and the digest of all *other* rows.
//! Recovery can thus verify every row and determine whether the batch is complete.

use serde::{Deserialize, Serialize};

use super::{sections::Sections, segments::Extent};
use crate::codec::{self, CodecError};

const FORMAT: u8 = 1;

/// The record in a shard's table 0.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Progress {
    Intent(Intent),
    /// The shard is being replaced or cleared. Its rows are invalid.
    Rebuilding,
    /// Since 0.5.
    WithLayout(Intent, Layout),
}

/// The parts of a shard's digest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Layout {
    /// Their total is [`Intent::untouched_digest`].
    pub(super) untouched: Sections,
    /// The rows in segments if the batch is complete.
    pub(super) changes: Extent,
    /// The rows in segments if the batch is partial.
    pub(super) changes_before: Extent,
}

/// The changes that a batch is about to make.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Intent {
    /// Index and metadata if the batch is complete.
    pub(super) index: u64,
    pub(super) meta: Vec<u8>,
    /// Index and metadata if the batch is partial.
    pub(super) index_before: u64,
    pub(super) meta_before: Vec<u8>,
    /// More rows of the same entry follow with an intent of their own.
    #[serde(rename = "more")]
    pub(super) has_more: bool,
    /// Digest of the rows in sled that do not change.
    #[serde(rename = "others")]
    pub(super) untouched_digest: u128,
    /// The rows that change, by table and key.
    #[serde(rename = "touched")]
    pub(super) touched_rows: Vec<ChangedRow>,
}

/// A row that changes. `None` is no row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ChangedRow {
    /// Table number and key.
    pub(super) key: Vec<u8>,
    #[serde(rename = "before")]
    pub(super) old_hash: Option<u128>,
    #[serde(rename = "after")]
    pub(super) new_hash: Option<u128>,
}

impl Progress {
    /// Omits the layout until the upgrade is final. The segments are empty until then.
    pub(super) fn new(intent: Intent, layout: Layout, is_upgraded: bool) -> Self {
        if is_upgraded {
            Self::WithLayout(intent, layout)
        } else {
            Self::Intent(intent)
        }
    }

    pub(super) fn encode(&self) -> Result<Vec<u8>, CodecError> {
        codec::encode(FORMAT, self)
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        codec::decode(FORMAT, bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{state::Digest, store::segments::Cursor};

    #[test]
    fn golden_sample_of_an_intent() {
        let intent = Intent {
            index: 7,
            meta: b"m".to_vec(),
            index_before: 6,
            meta_before: vec![],
            has_more: false,
            untouched_digest: 3,
            touched_rows: vec![ChangedRow {
                key: b"\x01k".to_vec(),
                old_hash: None,
                new_hash: Some(9),
            }],
        };
        let bytes = Progress::Intent(intent.clone()).encode().expect("small");
        assert_eq!(
            bytes,
            [1, 0, 7, 1, b'm', 6, 0, 0, 3, 1, 2, 1, b'k', 0, 1, 9]
        );
        assert_eq!(Progress::decode(&bytes), Ok(Progress::Intent(intent)));
        assert_eq!(Progress::decode(&[1, 1]), Ok(Progress::Rebuilding));
    }

    #[test]
    fn golden_sample_of_a_layout() {
        let mut layout = Layout::default();
        layout.untouched.replace(b"\0\0\x02k", None, Some(3));
        layout.changes = Extent {
            start: Cursor {
                position: 4,
                offset: 5,
            },
            end: Cursor {
                position: 6,
                offset: 7,
            },
            digest: Digest(8),
        };
        let progress = Progress::WithLayout(Intent::default(), layout);
        let bytes = progress.encode().expect("small");
        assert_eq!(
            hex::encode(&bytes),
            "01020000000000000001020304050607080000000000"
        );
        assert_eq!(Progress::decode(&bytes), Ok(progress));
    }
}
