//! How a device is: the states and flags that every device has.

use super::{DeviceRecord, Evidence, Presence, Reason};

/// How a device is. A fleet has few different ones.
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Condition {
    pub(crate) presence: Presence,
    pub(crate) reason: Reason,
    pub(crate) is_connected: bool,
    pub(crate) is_listed: bool,
    pub(crate) is_flapping: bool,
    pub(crate) is_in_maintenance: bool,
    pub(crate) is_at_site: bool,
}

impl Condition {
    /// Of this record. Whether the device comes and goes too often depends on the time, too.
    pub fn of(record: &DeviceRecord, is_flapping: bool) -> Self {
        Self {
            presence: record.presence,
            reason: record.reason,
            is_connected: record.is_connected(),
            is_listed: record.listed,
            is_flapping,
            is_in_maintenance: record.attributes.maintenance,
            is_at_site: record.evidence == Evidence::Site && !record.is_here(),
        }
    }

    /// Whether the device is there.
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

    /// Whether the device came and went too often. That passes by itself; it only begins with a change.
    pub const fn is_flapping(self) -> bool {
        self.is_flapping
    }
}
