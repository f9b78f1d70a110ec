//! Applies a reader's device scope to change records.

use serde::{Deserialize, Serialize};

use super::{Change, ChangeRecord, Registration};
use crate::{
    access::AccessScope,
    device::{DeviceRecord, Kind},
    ids::ClientId,
    query::QueryableDevice,
};

/// A reader's permissions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadScope {
    pub shadows: AccessScope,
    /// Covers presence and the registry.
    pub devices: AccessScope,
}

impl ReadScope {
    pub const EVERYTHING: Self = Self {
        shadows: AccessScope::Everything,
        devices: AccessScope::Everything,
    };

    /// Whether visibility depends on the device's record.
    pub const fn is_partial(&self) -> bool {
        matches!(self.shadows, AccessScope::Devices(_))
            || matches!(self.devices, AccessScope::Devices(_))
    }

    pub fn shows_shadows(&self, client: &ClientId, device: Option<&DeviceRecord>) -> bool {
        covers(&self.shadows, client, device)
    }

    /// Returns the record as the reader may see it. `current` is the device that has its ID now.
    pub fn view(
        &self,
        mut record: ChangeRecord,
        current: Option<&DeviceRecord>,
    ) -> Option<ChangeRecord> {
        let current = current.filter(|device| Some(device.created_at) == record.device_created_at);
        let is_covered = |scope| covers(scope, &record.client, current);
        let was_covered = |registration: &Registration| {
            let device = record.device_created_at.map(|at| DeviceRecord {
                listed: registration.is_listed,
                attributes: registration.attributes.clone(),
                ..DeviceRecord::new(Kind::Device, at)
            });
            covers(&self.devices, &record.client, device.as_ref())
        };

        let is_visible = match &record.change {
            Change::Shadow { .. } => is_covered(&self.shadows),
            Change::Deleted { previous } => was_covered(previous),
            Change::Attributes {
                current,
                previous: Some(previous),
                ..
            } if !is_covered(&self.devices) => {
                let has_left = was_covered(previous) && !was_covered(current);
                record.change = Change::LeftScope;
                has_left
            },
            Change::Presence { .. } | Change::Attributes { .. } | Change::LeftScope => {
                is_covered(&self.devices)
            },
        };
        record.messages = Vec::new();
        is_visible.then_some(record)
    }
}

fn covers(scope: &AccessScope, client: &ClientId, record: Option<&DeviceRecord>) -> bool {
    match (scope, record) {
        (AccessScope::Everything, _) => true,
        (AccessScope::Devices(selector), Some(record)) => {
            record.kind == Kind::Device
                && selector.matches(&QueryableDevice {
                    id: client.as_str(),
                    record,
                    flapping: false,
                })
        },
        (AccessScope::Nothing | AccessScope::Devices(_), _) => false,
    }
}
