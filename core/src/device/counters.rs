//! The counters of a record that clients remember.
//!
//! A restore or a repair loses their latest values, and leaves the stored ones as they are. Each next
//! value therefore starts from [`Rules::version_floor`].

use super::{DeviceRecord, Rules, VersionNumber, machine::RecordUpdate};
use crate::ids::SessionEpoch;

impl Rules {
    /// The revision of a new record.
    pub(super) const fn first_revision(&self) -> u64 {
        self.version_floor.saturating_add(1)
    }
}

impl DeviceRecord {
    pub(super) fn increment_revision(&mut self, rules: &Rules) {
        self.start_edit_times(rules);
        if self.revision < rules.first_revision() {
            self.revision = rules.first_revision();
            // The AWS thing version must reach the floor too.
            self.unversioned_revisions = 0;
        }
        self.revision = self.revision.saturating_add(1);
    }
}

impl RecordUpdate<'_> {
    /// Epochs start at the time of the record's creation, so their floor is the current time.
    pub(super) fn next_epoch(&self) -> SessionEpoch {
        let epoch = self.record.epoch.next();
        if self.rules.version_floor == 0 {
            return epoch;
        }
        epoch.max(SessionEpoch(self.now.millis()))
    }

    /// Increments the AWS connection counter. Above a floor it never resets, because a client
    /// recognizes a reset only by the value 0.
    pub(super) fn next_version_number(&mut self) -> u64 {
        let floor = self.rules.version_floor;
        let previous = self.record.version_number;
        let value = if floor > 0 {
            let previous = previous.unwrap_or_default().value;
            previous.max(floor).saturating_add(1)
        } else {
            previous
                .filter(|previous| previous.resets_at.is_none_or(|at| self.now < at))
                .map_or(0, |previous| previous.value.saturating_add(1))
        };
        self.record.version_number = Some(VersionNumber {
            value,
            resets_at: None,
        });
        value
    }

    /// The `versionNumber` of a disconnect event, whose connection may be older than the floor.
    pub(super) fn disconnect_version(&self, version_number: u64) -> u64 {
        version_number.max(self.rules.version_floor)
    }
}
