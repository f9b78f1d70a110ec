//! How far one device is with one list. It stands as JSON in a shadow of the device.

use serde::{Deserialize, Serialize};

use super::Diff;
use crate::time::Timestamp;

/// Deliveries that are remembered.
const HISTORY_MAX: usize = 10;

/// What a device's copy is a copy of. A version means nothing for another source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    /// Its site.
    pub site: String,
    /// The model that it asks for.
    pub model: Option<String>,
    /// Whether it is told the names of people.
    pub dev_mode: bool,
}

/// An answer that brought something new.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    version: u64,
    synced_at: String,
    additions: usize,
    removals: usize,
    full: bool,
}

/// What a device was told last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// Of which list.
    pub source: Source,
    /// The version of the last answer.
    pub sync_version: u64,
    /// The version that the device asked with.
    pub since_version: u64,
    /// When.
    pub last_sync_at: String,
    /// Whether that version was worthless. Who asks with it again has lost the answer.
    pub reset: bool,
    /// The latest first.
    pub sync_history: Vec<Delivery>,
}

impl Status {
    /// Whether the version that a device asks with is one of this source, as far as is known.
    pub fn continues(&self, source: &Source, since: u64) -> bool {
        let is_new = self.sync_history.is_empty();
        let is_lost = self.reset && self.since_version == since;
        is_new || since == 0 || (self.source == *source && !is_lost)
    }

    /// After an answer to a device that asked with a version.
    #[must_use]
    pub fn after(&self, source: Source, since: u64, diff: &Diff, now: Timestamp) -> Self {
        let mut sync_history = self.sync_history.clone();
        if sync_history.is_empty() || diff.is_full || diff.version != self.sync_version {
            let delivery = Delivery {
                version: diff.version,
                synced_at: now.rfc3339(),
                additions: diff.additions.len(),
                removals: diff.removals.len(),
                full: diff.is_full,
            };
            sync_history.insert(0, delivery);
            sync_history.truncate(HISTORY_MAX);
        }
        Self {
            reset: !self.continues(&source, since) || since > diff.version,
            source,
            sync_version: diff.version,
            since_version: since,
            last_sync_at: now.rfc3339(),
            sync_history,
        }
    }
}
