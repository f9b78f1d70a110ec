//! Whether a device is in service. One that sends only shadow requests over HTTPS has no presence.

use std::time::Duration;

use super::{DeviceRecord, Presence, machine::RecordUpdate};
use crate::time::Timestamp;

/// The longest lag of `last_seen` for a device without presence. Each refresh is a commit.
const LAST_SEEN_INTERVAL: Duration = Duration::from_hours(1);

impl DeviceRecord {
    /// Whether the device has ever connected, or sent a heartbeat or a shadow request.
    pub fn is_in_service(&self) -> bool {
        self.presence != Presence::Never || self.last_seen.is_some()
    }

    /// Like [`Self::is_in_service`], but an edge site also counts what the cloud has told it. This
    /// decides whether a new credential may claim the ID.
    pub fn is_in_service_anywhere(&self) -> bool {
        self.is_in_service() || self.attributes.is_in_service_elsewhere
    }

    /// Returns a copy that is in service, for permission checks. It matches the same scopes,
    /// because these cannot read `last_seen`.
    #[must_use]
    pub fn assumed_in_service(&self) -> Self {
        Self {
            last_seen: self.last_seen.or(Some(self.created_at)),
            ..self.clone()
        }
    }

    /// Whether a shadow request of the device has to refresh `last_seen`.
    pub fn is_last_seen_outdated(&self, now: Timestamp) -> bool {
        self.presence == Presence::Never
            && self
                .last_seen
                .is_none_or(|at| now.since(at) >= LAST_SEEN_INTERVAL)
    }
}

impl RecordUpdate<'_> {
    pub(super) fn on_request(&mut self) {
        if self.record.is_last_seen_outdated(self.now) {
            self.record.last_seen = Some(self.now);
            self.mark_durable();
        }
    }
}
