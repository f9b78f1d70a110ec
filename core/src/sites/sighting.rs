//! Reports across a site link which devices are in service, so that the other side protects their IDs.

use std::time::Duration;

use super::Replica;
use crate::{
    device::{DeviceRecord, Presence, Reason, SitePresence},
    time::Timestamp,
};

/// The last sign of life of a device. Each side sends it with the device's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sighting {
    at: Timestamp,
    /// `false` if the cloud may only repeat what the site reported.
    is_outside_site: bool,
}

impl Sighting {
    /// The `version` of a record that has moved out of the site, if the cloud has no sign of life.
    /// The site then sends its own before it deletes the device.
    pub const REQUEST: u64 = 1;

    /// In the cloud: returns `None` unless the device is in service. `replica` is that of the record.
    pub fn of(record: &DeviceRecord, replica: &Replica, now: Timestamp) -> Option<Self> {
        let outside_site = if record.is_local() {
            // `last_seen` is not stored while a device is online. The clock of the site may be ahead.
            Some(now.max(replica.tombstone_horizon + Duration::from_millis(1)))
        } else {
            let seen_at = record.last_seen_outside_site();
            seen_at.filter(|at| !replica.may_be_deleted_since(*at))
        };
        record.is_in_service().then(|| Self {
            at: outside_site.or(record.last_seen).unwrap_or(record.since),
            is_outside_site: outside_site.is_some(),
        })
    }

    /// At the site: returns `None` unless the device is in service there.
    pub fn at_site(record: &DeviceRecord) -> Option<Self> {
        record.is_in_service().then(|| Self {
            at: record.last_seen.unwrap_or(record.since),
            is_outside_site: false,
        })
    }

    /// Encodes the sighting for the `version` field of a change, because its format is fixed.
    pub fn to_version(self) -> u64 {
        (self.at.millis() << 1) | u64::from(self.is_outside_site)
    }

    pub fn from_version(version: u64) -> Option<Self> {
        (version > Self::REQUEST).then(|| Self {
            at: Timestamp::from_millis(version >> 1),
            is_outside_site: version & 1 == 1,
        })
    }

    /// In the cloud: a site's sighting as a report that leaves the presence open.
    pub fn to_site_presence(self) -> SitePresence {
        SitePresence {
            presence: Presence::Never,
            reason: Reason::default(),
            since: self.at,
            last_seen: Some(self.at),
        }
    }

    /// Whether the sighting may be of a device that has been deleted since.
    pub fn may_predate_deletion(self, replica: &Replica) -> bool {
        replica.may_be_deleted_since(self.at)
    }

    /// At the site: whether the device of a record that the site already had is in service elsewhere.
    pub fn is_elsewhere(self, record: &DeviceRecord, replica: &Replica) -> bool {
        // The cloud takes a deletion and a replacement between two exchanges for an edit. The replica
        // alone does not prove a deletion, because pruning its tombstones can look the same.
        let is_replaced = record.created_at >= self.at && self.may_predate_deletion(replica);
        !is_replaced && (self.is_outside_site || !record.is_in_service())
    }
}
