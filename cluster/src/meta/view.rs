//! This node's copy of the map, brought up to date whenever the meta group applies something.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::sync::watch;
use umbel_core::{cluster::ClusterMap, ids::ShardId};
use umbel_storage::polling;

use super::{groups::Groups, rows, service::MetaError};

/// Fallback poll interval. Rows can change without a notification after a snapshot install or a
/// late replica start.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Outlasts an election, and the wait of a new node for its replica.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct MapCache {
    map: watch::Sender<Arc<ClusterMap>>,
    /// The applied index at the last change of the map. A crash or a full disk can leave the next
    /// entry partly applied, with its revision, so the map is read again after that entry.
    reread_after: Mutex<Option<u64>>,
}

impl MapCache {
    /// Loads the current map.
    pub(super) fn read(groups: &dyn Groups) -> Result<Self, rows::RowError> {
        let applied = applied_index(groups);
        let map = rows::read_consistent(groups)?;
        Ok(Self {
            map: watch::Sender::new(Arc::new(map)),
            reread_after: Mutex::new(Some(applied)),
        })
    }

    /// Creates an empty map for a node without a replica.
    pub(super) fn empty() -> Self {
        Self {
            map: watch::Sender::new(Arc::default()),
            reread_after: Mutex::new(None),
        }
    }

    pub(super) fn map(&self) -> Arc<ClusterMap> {
        Arc::clone(&self.map.borrow())
    }

    pub(super) fn watch(&self) -> watch::Receiver<Arc<ClusterMap>> {
        self.map.subscribe()
    }

    /// Reloads the map if it may have changed. Its revision never decreases.
    pub(super) fn refresh(&self, groups: &dyn Groups) -> Result<(), rows::RowError> {
        let mut reread_after = self.reread_after.lock();
        let applied = applied_index(groups);
        let cached_map = self.map();
        let is_due = reread_after.is_some_and(|index| applied > index);
        if !is_due && rows::revision(groups)? <= cached_map.counters.revision {
            return Ok(());
        }

        let stored_map = rows::read_consistent(groups)?;
        let has_changed = stored_map.counters.revision >= cached_map.counters.revision
            && stored_map != *cached_map;
        *reread_after = has_changed.then_some(applied);
        if has_changed {
            self.map.send_replace(Arc::new(stored_map));
        }
        Ok(())
    }
}

fn applied_index(groups: &dyn Groups) -> u64 {
    let applied = groups.applied(ShardId::META);
    applied.map_or(0, |applied| *applied.borrow())
}

/// Waits until a local cache has reached the `position` of a committed change. Callers read that cache next,
/// for example to audit the change, so they must not get a success before it.
pub(super) async fn wait_until_applied(
    mut applied: watch::Receiver<u64>,
    position: u64,
) -> Result<(), MetaError> {
    let is_applied = applied.wait_for(|applied| *applied >= position);
    match tokio::time::timeout(APPLY_TIMEOUT, is_applied).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) | Err(_) => Err(MetaError::Unknown),
    }
}

/// Waits for an applied entry or the poll interval.
pub(super) async fn changed(groups: &dyn Groups) {
    let Some(mut applied) = groups.applied(ShardId::META) else {
        return polling::sleep(POLL_INTERVAL).await;
    };
    applied.mark_unchanged();
    let result = tokio::time::timeout_at(polling::deadline(POLL_INTERVAL), applied.changed()).await;
    if matches!(result, Ok(Err(_))) {
        // The group stopped. Sleep, because its closed watch is always ready.
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
