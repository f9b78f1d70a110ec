//! The status flags that every device has.

use super::{DeviceRecord, Evidence, Presence, Reason};

/// The presence and status flags of a device. A fleet has few distinct combinations.
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StatusFlags {
    pub(crate) presence: Presence,
    pub(crate) reason: Reason,
    pub(crate) is_connected: bool,
    pub(crate) is_listed: bool,
    pub(crate) is_flapping: bool,
    pub(crate) is_in_maintenance: bool,
    pub(crate) is_at_site: bool,
}

impl StatusFlags {
    /// The caller supplies `is_flapping`, because it depends on the current time.
    pub fn from_record(record: &DeviceRecord, is_flapping: bool) -> Self {
        Self {
            presence: record.presence,
            reason: record.reason,
            is_connected: record.is_connected(),
            is_listed: record.listed,
            is_flapping,
            is_in_maintenance: record.attributes.maintenance,
            is_at_site: record.evidence == Evidence::Site && !record.is_local(),
        }
    }

    pub const fn presence(self) -> Presence {
        self.presence
    }

    pub(crate) const fn reason(self) -> Reason {
        self.reason
    }

    /// Whether this cluster can expect metrics from the device. A linked site syncs presence, but no metrics.
    pub(crate) fn was_online_here(self) -> bool {
        self.presence != Presence::Never && !self.is_at_site
    }

    pub(crate) const fn is_in_maintenance(self) -> bool {
        self.is_in_maintenance
    }

    /// Flapping starts only with a record change, but ends by the passage of time.
    pub const fn is_flapping(self) -> bool {
        self.is_flapping
    }
}
