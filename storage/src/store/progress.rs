//! Intent record: the applied position and the planned changes, written before the rows of a batch.
//!
//! sled recovers a prefix of its operations, so the last batch can be partial after a crash. The
//! intent lists the batch's rows with their old and new hashes, and the digest of all *other* rows.
//! Recovery can thus verify every row and determine whether the batch is complete.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    codec::{self, CodecError},
    state::{AppliedMark, Digest},
};

const FORMAT: u8 = 1;

/// The record in a shard's table 0.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Progress {
    Intent(Intent),
    /// The shard is being replaced or cleared. Its rows are invalid.
    Rebuilding,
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
    /// Digest of the rows that do not change.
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
    pub(super) fn encode(&self) -> Result<Vec<u8>, CodecError> {
        codec::encode(FORMAT, self)
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        codec::decode(FORMAT, bytes)
    }
}

/// Verifies the rows of a shard against its intent.
#[derive(Debug)]
pub(super) struct IntentVerifier {
    intent: Intent,
    /// Hash found for each touched row.
    touched_hashes: BTreeMap<Vec<u8>, Option<u128>>,
    untouched_digest: Digest,
}

impl IntentVerifier {
    pub(super) fn new(intent: Intent) -> Self {
        let touched_hashes = intent
            .touched_rows
            .iter()
            .map(|row| (row.key.clone(), None))
            .collect();
        Self {
            intent,
            touched_hashes,
            untouched_digest: Digest::default(),
        }
    }

    /// Adds a row. `key` includes the table number.
    pub(super) fn add_row(&mut self, key: &[u8], hash: u128) {
        match self.touched_hashes.get_mut(key) {
            Some(slot) => *slot = Some(hash),
            None => self.untouched_digest = self.untouched_digest.plus(hash),
        }
    }

    /// Returns the applied position if the rows match the intent.
    pub(super) fn finish(self) -> Result<AppliedMark, String> {
        if self.untouched_digest.0 != self.intent.untouched_digest {
            return Err(
                "rows are missing, stale or from another store: the digest does not match"
                    .to_owned(),
            );
        }

        let mut is_complete = true;
        for ChangedRow {
            key,
            old_hash,
            new_hash,
        } in &self.intent.touched_rows
        {
            let hash = self.touched_hashes.get(key).copied().flatten();
            if hash != *old_hash && hash != *new_hash {
                return Err("a row of the last batch is neither old nor new".to_owned());
            }
            is_complete &= hash == *new_hash;
        }

        let digest = self
            .touched_hashes
            .values()
            .flatten()
            .fold(self.untouched_digest, |sum, row_hash| sum.plus(*row_hash));
        let Intent {
            index,
            meta,
            index_before,
            meta_before,
            has_more,
            ..
        } = self.intent;
        Ok(if is_complete && !has_more {
            AppliedMark {
                index,
                digest,
                meta,
            }
        } else {
            AppliedMark {
                index: index_before,
                digest,
                meta: meta_before,
            }
        })
    }
}

/// Builds an intent without pending changes.
pub(super) fn empty_intent(mark: &AppliedMark) -> Intent {
    Intent {
        index: mark.index,
        meta: mark.meta.clone(),
        index_before: mark.index,
        meta_before: mark.meta.clone(),
        untouched_digest: mark.digest.0,
        ..Intent::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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

    fn conclude(found: Option<u128>, others: u128) -> Result<AppliedMark, String> {
        let key = b"\x01k".to_vec();
        let mut proof = IntentVerifier::new(Intent {
            index: 7,
            index_before: 6,
            untouched_digest: 3,
            touched_rows: vec![ChangedRow {
                key: key.clone(),
                old_hash: Some(5),
                new_hash: Some(9),
            }],
            ..Intent::default()
        });
        proof.add_row(b"\x01other", others);
        if let Some(hash) = found {
            proof.add_row(&key, hash);
        }
        proof.finish()
    }

    #[test]
    fn verifier_distinguishes_complete_partial_and_corrupt_batches() {
        assert_eq!(conclude(Some(9), 3).expect("whole").index, 7);
        assert_eq!(conclude(Some(5), 3).expect("not there yet").index, 6);
        assert_eq!(
            conclude(Some(5), 3).expect("not there yet").digest,
            Digest(8)
        );
        assert!(conclude(Some(6), 3).is_err(), "neither old nor new");
        assert!(conclude(None, 3).is_err(), "vanished");
        assert!(conclude(Some(9), 4).is_err(), "another row changed");
    }
}
