//! The sync state of one device for one list, stored as JSON in a shadow.

use serde::{Deserialize, Serialize};

use super::Diff;
use crate::time::Timestamp;

/// Maximum deliveries in the history.
const HISTORY_MAX: usize = 10;

/// The source of a device's list. Versions of different sources are not comparable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    pub site: String,
    /// The model that the device requests.
    pub model: Option<String>,
    /// The device receives the names of persons.
    pub dev_mode: bool,
}

/// A response that contained changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    version: u64,
    synced_at: String,
    additions: usize,
    removals: usize,
    full: bool,
}

/// The state after the last sync response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub source: Source,
    /// The version in the last response.
    pub sync_version: u64,
    /// The version in the last request.
    pub since_version: u64,
    pub last_sync_at: String,
    /// The requested version was unusable. Requesting it again means that the response was lost.
    pub reset: bool,
    /// Newest first.
    pub sync_history: Vec<Delivery>,
    /// The cluster that assigned these versions. A site and its cloud share the status but count
    /// versions independently.
    #[serde(default)]
    pub issuer: Option<String>,
    /// The checksum of the list in the last answer, which another cluster can compare with its own.
    #[serde(default)]
    pub checksum: Option<String>,
}

impl Status {
    /// Whether another cluster assigned these versions. Release 0.2 did not record that.
    pub fn is_foreign(&self, issuer: Option<&str>) -> bool {
        let issuers = self.issuer.as_deref().zip(issuer);
        issuers.is_some_and(|(recorded, requested)| recorded != requested)
    }

    /// The status without the versions of another cluster, as this cluster continues it.
    #[must_use]
    pub fn issued_by(self, issuer: Option<String>) -> Self {
        let status = if self.is_foreign(issuer.as_deref()) {
            Self::default()
        } else {
            self
        };
        Self {
            issuer: issuer.or(status.issuer),
            ..status
        }
    }

    /// Whether the device got this version from this source, since its last full sync.
    pub fn can_resume_from(&self, source: &Source, since_version: u64) -> bool {
        let mut history_segments = self.sync_history.split_inclusive(|delivery| delivery.full);
        let recent_deliveries = history_segments.next().unwrap_or_default();
        let is_known_version = if self.since_version == since_version {
            // After a reset, the same version again means that the answer was lost.
            !self.reset
        } else {
            recent_deliveries
                .iter()
                .any(|delivery| delivery.version == since_version)
        };
        since_version == 0 || (self.source == *source && is_known_version)
    }

    /// Returns the status after responding to a request for the changes `since_version` a version.
    #[must_use]
    pub fn after_sync(
        &self,
        source: Source,
        since_version: u64,
        diff: &Diff,
        now: Timestamp,
    ) -> Self {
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
            reset: !self.can_resume_from(&source, since_version) || since_version > diff.version,
            source,
            sync_version: diff.version,
            since_version,
            last_sync_at: now.rfc3339(),
            sync_history,
            issuer: self.issuer.clone(),
            checksum: None,
        }
    }
}
