//! Events of devices: what a camera saw, whom a box recognised, which door was opened.
//!
//! An event may come in parts, in any order and more than once. The first part that says something about a field wins, so a
//! repetition changes nothing, and no part clears what another one brought.
//!
//! These values lie on disk and travel between nodes: a variant or field is only ever added at the end.

mod filter;
mod media;
mod part;
#[cfg(test)]
mod tests;
mod usage;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{ids::DeviceId, time::Timestamp};

pub use crate::ids::{EventId, PersonId};
pub use filter::{Filter, Position};
pub use media::{Attachment, FileId, MediaFile, Place};
pub use part::{ATTACHMENTS_MAX, Confidence, DATA_BYTES_MAX, Data, Invalid, NAME_BYTES_MAX, Part};
pub use usage::Usage;

/// The name under which sinks get events, as if a stream had reported them.
pub const STREAM: &str = "device-events";

/// An event as it is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Whose it is.
    pub device: DeviceId,
    /// Rises in the order of arrival at the device's shard, with gaps.
    pub number: u64,
    /// From the same sequence: when a part last added something.
    pub revision: u64,
    /// When its first part came.
    pub received_at: Timestamp,
    /// All its parts as one.
    pub known: Part,
}

impl Event {
    /// When it happened: by the device's clock if a part said so, else when it came.
    pub fn time(&self) -> Timestamp {
        self.known.at.unwrap_or(self.received_at)
    }

    /// The files in which its attachments lie.
    pub fn files(&self) -> BTreeSet<MediaFile> {
        self.known.files()
    }

    /// The same without what lies in a file. It outlives its files.
    #[must_use]
    pub fn without_file(mut self, file: FileId) -> Self {
        let attachments = &mut self.known.attachments;
        attachments.retain(|_, attachment| attachment.file.id != file);
        self
    }

    /// What may go where no deletion reaches, as JSON: the id, and the data unless they are about a person.
    pub fn impersonal(&self) -> String {
        let known = &self.known;
        let data = known.person.is_none().then(|| known.data.members());
        let confidence = known.confidence.map(Confidence::get);
        serde_json::json!({ "event_id": known.id, "confidence": confidence, "data": data })
            .to_string()
    }

    /// Its kind, if this is the change that brought it: others are told of an event once, when it is known what happened.
    pub fn newly_named(&self, before: Option<&Self>) -> Option<&str> {
        let was_unnamed = before.is_none_or(|before| before.known.kind.is_none());
        self.known.kind.as_deref().filter(|_| was_unnamed)
    }
}

/// What became of a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// It is the first of its event.
    Created,
    /// It added something to its event.
    Merged,
    /// Its event knew all that.
    Unchanged,
    /// Nothing of it was kept.
    Rejected(Invalid),
}

/// How many events are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Of one device.
    pub per_device: u64,
    /// Of the devices of one shard together.
    pub per_shard: u64,
    /// Size of the events of one device, by [`Part::variable_bytes`].
    pub bytes_per_device: u64,
    /// Size of the attachments of one device.
    pub media_bytes_per_device: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            // One a minute for 90 days is 130,000.
            per_device: 200_000,
            per_shard: 1_000_000,
            bytes_per_device: 256 << 20,
            media_bytes_per_device: 64 << 30,
        }
    }
}

impl Limits {
    /// Whether one more event fits to those that a device and its shard have.
    pub const fn admit(self, of_device: u64, of_shard: u64) -> Result<(), Invalid> {
        if of_device >= self.per_device {
            Err(Invalid::DeviceFull(self.per_device))
        } else if of_shard >= self.per_shard {
            Err(Invalid::ShardFull(self.per_shard))
        } else {
            Ok(())
        }
    }
}

/// The number after the last one that a shard gave. It is never below the time in microseconds, so a cluster that was restored
/// from a backup gives none twice.
pub fn next_number(last: u64, now: Timestamp) -> u64 {
    let by_time = now.millis().saturating_mul(1_000);
    by_time.max(last.saturating_add(1))
}

/// The event after a part came, as the change of this number; `None` if the part adds nothing.
pub fn merge(
    before: Option<&Event>,
    part: Part,
    device: &DeviceId,
    (number, now): (u64, Timestamp),
) -> Result<Option<Event>, Invalid> {
    part.check()?;
    let Some(before) = before else {
        return Ok(Some(Event {
            device: device.clone(),
            number,
            revision: number,
            received_at: now,
            known: part,
        }));
    };
    let known = before.known.clone().and(part)?;
    Ok((known != before.known).then(|| Event {
        device: device.clone(),
        revision: number,
        known,
        ..*before
    }))
}
