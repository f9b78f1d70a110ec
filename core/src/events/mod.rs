//! Device events, such as detected motion, a recognized person or an opened door.
//!
//! An event can arrive in parts, in any order and repeatedly. The first part that sets a field
//! wins, so merging is idempotent and never clears a value.
//!
//! These types are part of the storage and wire formats: only append variants and tagged fields.

mod filter;
mod media;
mod part;
mod replacement;
#[cfg(test)]
mod tests;
mod usage;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{ids::DeviceId, time::Timestamp};

pub use crate::ids::{EventId, PersonId};
pub use filter::{Filter, Position};
pub use media::{Attachment, FileId, MediaFile, MediaLocation};
pub use part::{
    ATTACHMENTS_MAX, Confidence, DATA_BYTES_MAX, Data, EventError, EventPart, NAME_BYTES_MAX,
};
pub use replacement::Replacement;
pub use usage::Usage;

/// The stream name under which sinks receive events.
pub const STREAM: &str = "device-events";

/// A stored event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    pub device: DeviceId,
    /// Increases in the order of arrival at the device's shard, with gaps.
    pub number: u64,
    /// The sequence number of the last change, from the same counter as `number`.
    pub revision: u64,
    /// The arrival time of the first part.
    pub received_at: Timestamp,
    /// The merge of all parts.
    #[serde(rename = "known")]
    pub merged: EventPart,
}

impl Event {
    /// Returns the device's timestamp, or else the arrival time.
    pub fn time(&self) -> Timestamp {
        self.merged.at.unwrap_or(self.received_at)
    }

    /// Whether it neither happened before `since`, nor arrived earlier at this cluster or at a site.
    pub fn is_since(&self, since: Timestamp) -> bool {
        let site_received_at = self.merged.site_received_at;
        self.time().min(self.received_at) >= since && site_received_at.is_none_or(|at| at >= since)
    }

    /// Returns the files that store the attachments.
    pub fn files(&self) -> BTreeSet<MediaFile> {
        self.merged.files()
    }

    /// Removes the attachments stored in a file. An event outlives its files.
    #[must_use]
    pub fn without_file(mut self, file: FileId) -> Self {
        let attachments = &mut self.merged.attachments;
        attachments.retain(|_, attachment| attachment.file.id != file);
        self
    }

    /// Returns JSON that is safe for destinations where it cannot be erased: the ID, plus the data
    /// unless the event is about a person.
    pub fn anonymized_json(&self) -> String {
        let part = &self.merged;
        let data = part.person.is_none().then(|| part.data.fields());
        let confidence = part.confidence.map(Confidence::get);
        serde_json::json!({ "event_id": part.id, "confidence": confidence, "data": data })
            .to_string()
    }

    /// Returns the kind if this change set it. An event is announced once, when its kind becomes
    /// known.
    pub fn newly_set_kind(&self, before: Option<&Self>) -> Option<&str> {
        let had_no_kind = before.is_none_or(|before| before.merged.kind.is_none());
        self.merged.kind.as_deref().filter(|_| had_no_kind)
    }
}

/// The result of ingesting a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Created,
    /// The part added data to an existing event.
    Merged,
    /// The part added nothing new.
    Unchanged,
    Rejected(EventError),
}

/// Limits on stored events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum events per device.
    pub events_per_device: u64,
    /// Maximum events per shard.
    pub events_per_shard: u64,
    /// Size of the events of one device, by [`EventPart::variable_bytes`].
    pub bytes_per_device: u64,
    /// Size of the attachments of one device.
    pub media_bytes_per_device: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            // One event per minute for 90 days makes 130,000 events.
            events_per_device: 200_000,
            events_per_shard: 1_000_000,
            bytes_per_device: 256 << 20,
            media_bytes_per_device: 64 << 30,
        }
    }
}

impl Limits {
    /// Checks that another event fits, given the current counts of the device and the shard.
    pub const fn check_capacity(
        self,
        device_events: u64,
        shard_events: u64,
    ) -> Result<(), EventError> {
        if device_events >= self.events_per_device {
            Err(EventError::DeviceFull(self.events_per_device))
        } else if shard_events >= self.events_per_shard {
            Err(EventError::ShardFull(self.events_per_shard))
        } else {
            Ok(())
        }
    }
}

/// Returns a shard's next sequence number. It is at least the time in microseconds, so a cluster
/// restored from a backup does not reuse numbers.
pub fn next_number(last_number: u64, now: Timestamp) -> u64 {
    let time_based_number = now.millis().saturating_mul(1_000);
    time_based_number.max(last_number.saturating_add(1))
}

/// Merges a part into an event as change `number`. Returns `None` if the part adds nothing.
pub fn merge(
    existing: Option<&Event>,
    part: EventPart,
    device: &DeviceId,
    number: u64,
    now: Timestamp,
) -> Result<Option<Event>, EventError> {
    part.check()?;
    let Some(existing) = existing else {
        return Ok(Some(Event {
            device: device.clone(),
            number,
            revision: number,
            received_at: now,
            merged: part,
        }));
    };

    let merged = existing.merged.clone().merge(part)?;
    Ok((merged != existing.merged).then(|| Event {
        device: device.clone(),
        revision: number,
        merged,
        ..*existing
    }))
}
