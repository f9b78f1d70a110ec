//! This node's copy of the map, brought up to date whenever the meta group applies something.

use std::{sync::Arc, time::Duration};

use tokio::sync::watch;
use umbel_core::{cluster::ClusterMap, ids::ShardId};
use umbel_storage::polling;

use super::{groups::Groups, rows};

/// Fallback poll interval. Rows can change without a notification after a snapshot install or a
/// late replica start.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct MapCache {
    map: watch::Sender<Arc<ClusterMap>>,
}

impl MapCache {
    /// Loads the current map.
    pub(super) fn read(groups: &dyn Groups) -> Result<Self, rows::RowError> {
        let map = rows::read_consistent(groups)?;
        Ok(Self {
            map: watch::Sender::new(Arc::new(map)),
        })
    }

    /// Creates an empty map for a node without a replica.
    pub(super) fn empty() -> Self {
        Self {
            map: watch::Sender::new(Arc::default()),
        }
    }

    pub(super) fn map(&self) -> Arc<ClusterMap> {
        Arc::clone(&self.map.borrow())
    }

    pub(super) fn watch(&self) -> watch::Receiver<Arc<ClusterMap>> {
        self.map.subscribe()
    }

    /// Reloads the map if its revision has increased.
    pub(super) fn refresh(&self, groups: &dyn Groups) -> Result<(), rows::RowError> {
        if rows::revision(groups)? <= self.map.borrow().counters.revision {
            return Ok(());
        }
        let newer = rows::read_consistent(groups)?;
        self.map.send_if_modified(|map| {
            let rises = newer.counters.revision > map.counters.revision;
            if rises {
                *map = Arc::new(newer);
            }
            rises
        });
        Ok(())
    }
}

/// Waits for an applied entry or the poll interval.
pub(super) async fn changed(groups: &dyn Groups) {
    let Some(mut applied) = groups.applied(ShardId::META) else {
        return polling::sleep(POLL_INTERVAL).await;
    };
    applied.mark_unchanged();
    let closed = tokio::time::timeout_at(polling::deadline(POLL_INTERVAL), applied.changed()).await;
    if matches!(closed, Ok(Err(_))) {
        // The group stopped. Sleep, because its closed watch is always ready.
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
