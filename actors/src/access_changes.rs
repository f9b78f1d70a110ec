//! Committed changes of device and certificate records that affect open connections on any node.

use std::{collections::BTreeSet, sync::Arc};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use umbel_core::{
    certificates::CertificateId,
    device::{DeviceRecord, Kind},
    ids::{ClientId, DeviceId},
};

use crate::LocalFleet;

/// A longer queue is replaced by [`AccessChange::All`].
const QUEUED_MAX: usize = 50_000;

/// Names a record that gateways must read again. It has no content, so order and duplicates do not matter. Part of the wire format.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AccessChange {
    Certificate(CertificateId),
    DeviceDeleted(DeviceId),
    Device(DeviceId),
    /// Any record may have changed.
    All,
}

/// A bounded queue without duplicates.
#[derive(Debug, Default)]
pub struct AccessChanges {
    queued: Mutex<BTreeSet<AccessChange>>,
    added: Arc<Notify>,
}

impl AccessChanges {
    pub fn add(&self, change: AccessChange) {
        let mut queued = self.queued.lock();
        if queued.len() >= QUEUED_MAX {
            *queued = [AccessChange::All].into();
        }
        queued.insert(change);
        drop(queued);
        self.added.notify_one();
    }

    pub fn take(&self, limit: usize) -> Vec<AccessChange> {
        let mut queued = self.queued.lock();
        std::iter::from_fn(|| queued.pop_first())
            .take(limit)
            .collect()
    }

    /// Fires after each addition.
    pub fn trigger(&self) -> Arc<Notify> {
        Arc::clone(&self.added)
    }

    pub(crate) fn record_changed(
        &self,
        client: &ClientId,
        before: Option<&DeviceRecord>,
        after: Option<&DeviceRecord>,
    ) {
        let make_change = match (before, after) {
            (Some(before), None) if before.kind == Kind::Device => AccessChange::DeviceDeleted,
            // Any edit can move the device into or out of the scope of an end user.
            (Some(before), Some(after)) if before.revision != after.revision => {
                AccessChange::Device
            },
            (None, Some(after)) if after.listed || !after.attributes.groups.is_empty() => {
                AccessChange::Device
            },
            _ => return,
        };

        if let Some(device) = client.as_device() {
            self.add(make_change(device));
        }
    }
}

impl LocalFleet {
    /// The changes that this node has yet to announce.
    pub fn access_changes(&self) -> &AccessChanges {
        &self.common.feed.access_changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_stands_for_all_records() {
        let queue = AccessChanges::default();
        let change = |number: usize| {
            AccessChange::Device(DeviceId::parse(&number.to_string()).expect("a device ID"))
        };
        for number in 0..=QUEUED_MAX {
            queue.add(change(number));
        }
        assert_eq!(queue.take(9), [change(QUEUED_MAX), AccessChange::All]);
    }
}
