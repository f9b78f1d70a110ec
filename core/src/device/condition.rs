//! How a device is: the states and flags that every device has.

use super::{DeviceRecord, Evidence, Presence, Reason};
use crate::query::{Facts, Field, Value};

/// How a device is. A fleet has few different ones.
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Condition {
    presence: Presence,
    reason: Reason,
    is_connected: bool,
    is_listed: bool,
    is_flapping: bool,
    is_in_maintenance: bool,
    is_at_site: bool,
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

impl Facts for Condition {
    fn any(&self, field: &Field, passes: &mut dyn FnMut(Value<'_>) -> bool) -> Option<bool> {
        let text = match field {
            Field::State => self.presence.as_str(),
            Field::Reason => self.reason.as_str(),
            Field::Flapping => word(self.is_flapping),
            Field::Listed => word(self.is_listed),
            Field::Maintenance => word(self.is_in_maintenance),
            Field::Connected => word(self.is_connected),
            Field::DisconnectReason => match self.reason {
                Reason::Disconnected(reason) => reason.as_str(),
                Reason::NeverConnected
                | Reason::Connected
                | Reason::HeardAgain
                | Reason::GatewayLost
                | Reason::SiteAway
                | Reason::HeartbeatLate => return Some(false),
            },
            Field::Any
            | Field::Id
            | Field::Type
            | Field::Site
            | Field::Region
            | Field::Group
            | Field::Tag(_)
            | Field::Attribute(_)
            | Field::ConfigVersion
            | Field::Revision
            | Field::Fact(_)
            | Field::Position
            | Field::ConnectionChanged
            | Field::LastSeen
            | Field::Metric(_)
            | Field::NotKept(_) => return None,
        };
        Some(passes(Value::Text(text)))
    }
}

const fn word(is_so: bool) -> &'static str {
    if is_so { "true" } else { "false" }
}
