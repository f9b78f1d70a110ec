//! Past presence of the fleet, as the difference from the current state.

use std::collections::BTreeMap;

use umbel_core::{device::Presence, ids::NodeId, time::Timestamp};
use umbel_history::{Devices, FirstChange, KeyRange, Query};

use super::service::{HistoryReader, too_large};
use crate::{Services, error::ServiceError};

/// The past states of the devices that have changed since.
#[derive(Debug, Default)]
pub struct PastPresence {
    by_device: BTreeMap<String, Option<Presence>>,
    /// Unresponsive or lost nodes, whose changes are missing.
    pub missing_nodes: Vec<NodeId>,
}

impl PastPresence {
    /// Yields each changed device, regardless of scope, with its past state. `None` means
    /// nonexistent or unknown.
    pub fn devices(&self) -> impl Iterator<Item = (&str, Option<Presence>)> {
        let entries = self.by_device.iter();
        entries.map(|(id, state)| (id.as_str(), *state))
    }
}

/// Queries the whole fleet, splitting the key range as needed.
pub async fn changed_since(
    services: &Services,
    at: Timestamp,
) -> Result<PastPresence, ServiceError> {
    let mut reader = HistoryReader::new(services);
    let mut by_device = BTreeMap::new();
    let mut key_ranges = vec![KeyRange::ALL];
    while let Some(key_range) = key_ranges.pop() {
        let query = Query::FirstChanges {
            devices: Devices::Share(key_range),
            after: at,
        };
        let Some(result) = reader.try_query(query).await? else {
            key_ranges.extend(key_range.split_in_half().ok_or_else(too_large)?);
            continue;
        };

        let previous_state = |change: FirstChange| {
            let before = change.before.filter(|before| before.since <= at);
            Some(before.filter(|_| !change.is_deleted)?.state)
        };
        let first_changes = result.first_changes.into_iter();
        by_device.extend(first_changes.map(|(id, change)| (id, previous_state(change))));
    }

    let missing_nodes = reader.gaps.missing_nodes.union(&reader.gaps.lost_nodes);
    let missing_nodes = missing_nodes.copied().map(NodeId);
    Ok(PastPresence {
        by_device,
        missing_nodes: missing_nodes.collect(),
    })
}
