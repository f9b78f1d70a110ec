//! What nodes ask each other about values that expire. Variants are only ever added at the end.

use serde::{Deserialize, Serialize};
use umbel_core::time::Timestamp;

/// A question for the owner of a key's shard. The answer is the value that the key has afterwards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    /// Reads a key.
    Get(String),
    /// Compare and swap. Twice is once.
    Swap {
        /// Which.
        key: String,
        /// What it has to have now.
        expected: Option<String>,
        /// What it gets then.
        value: String,
        /// When that is forgotten.
        until: Timestamp,
    },
}

impl Ask {
    pub(crate) fn key(&self) -> &str {
        match self {
            Self::Get(key) | Self::Swap { key, .. } => key,
        }
    }
}
