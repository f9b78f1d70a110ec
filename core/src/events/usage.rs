//! The storage that the events of one device use.

use serde::{Deserialize, Serialize};

use super::{Event, EventError, Limits};

/// Bytes that count towards the quotas of one device. Stored since release 0.3.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// The first revision that was counted. Deleting an older event must not subtract bytes that were never added.
    #[serde(rename = "since")]
    first_revision: u64,
    event_bytes: u64,
    media_bytes: u64,
}

impl Usage {
    /// Counts events from this revision on.
    pub const fn from_revision(revision: u64) -> Self {
        Self {
            first_revision: revision,
            event_bytes: 0,
            media_bytes: 0,
        }
    }

    /// The usage after an event is created, changed or deleted.
    #[must_use]
    pub fn replacing(self, before: Option<&Event>, after: Option<&Event>) -> Self {
        let (old_event_bytes, old_media_bytes) = self.size(before);
        let (new_event_bytes, new_media_bytes) = self.size(after);
        Self {
            first_revision: self.first_revision,
            event_bytes: self.event_bytes.saturating_sub(old_event_bytes) + new_event_bytes,
            media_bytes: self.media_bytes.saturating_sub(old_media_bytes) + new_media_bytes,
        }
    }

    /// Rejects a change that grows the usage beyond a quota. A device whose media quota is full can still send events without
    /// attachments.
    pub fn check_quotas(
        self,
        before: Option<&Event>,
        after: &Event,
        limits: Limits,
    ) -> Result<(), EventError> {
        let next = self.replacing(before, Some(after));
        if next.event_bytes > self.event_bytes.max(limits.bytes_per_device) {
            Err(EventError::EventQuota(limits.bytes_per_device))
        } else if next.media_bytes > self.media_bytes.max(limits.media_bytes_per_device) {
            Err(EventError::MediaQuota(limits.media_bytes_per_device))
        } else {
            Ok(())
        }
    }

    fn size(self, event: Option<&Event>) -> (u64, u64) {
        let counted_event = event.filter(|event| event.revision >= self.first_revision);
        counted_event.map_or((0, 0), |Event { merged: part, .. }| {
            let media_bytes = part
                .attachments
                .values()
                .map(|attachment| attachment.size)
                .sum();
            (part.variable_bytes() as u64, media_bytes)
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Map, Value};

    use super::*;
    use crate::{
        events::{Data, EventPart},
        ids::{DeviceId, EventId},
        time::Timestamp,
    };

    /// An event with 100 bytes of data.
    fn event(revision: u64) -> Event {
        let members = Map::from_iter([("a".to_owned(), Value::from("x".repeat(92)))]);
        Event {
            device: DeviceId::parse("door").unwrap(),
            number: revision,
            revision,
            received_at: Timestamp::default(),
            merged: EventPart {
                data: Data::from_fields(&members).unwrap(),
                ..EventPart::new(EventId::parse("e").unwrap())
            },
        }
    }

    #[test]
    fn only_deleting_a_counted_event_frees_quota() {
        let limits = Limits {
            bytes_per_device: 150,
            ..Limits::default()
        };
        let (older, first, second) = (event(5), event(10), event(11));
        assert_eq!(
            Usage::from_revision(10).check_quotas(None, &first, limits),
            Ok(())
        );
        let usage = Usage::from_revision(10).replacing(None, Some(&first));
        let usage = usage.replacing(Some(&older), None);
        let full = Err(EventError::EventQuota(150));
        assert_eq!(usage.check_quotas(None, &second, limits), full);
        let usage = usage.replacing(Some(&first), None);
        assert_eq!(usage.check_quotas(None, &second, limits), Ok(()));
    }
}
