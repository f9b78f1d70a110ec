//! This node's devices by the relay that their presence depends on. Recovery rebuilds it from the records.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::sync::Notify;
use umbel_core::{device::RelayWatch, ids::ClientId};

#[derive(Default)]
pub(crate) struct RelayWatches {
    tables: Mutex<Tables>,
    /// Signaled by the first watch. A node without watches runs no checks.
    pub(super) started: Arc<Notify>,
}

#[derive(Default)]
struct Tables {
    by_device: BTreeMap<ClientId, RelayWatch>,
    by_watch: BTreeMap<RelayWatch, BTreeSet<ClientId>>,
}

impl RelayWatches {
    pub(crate) fn set(&self, device: &ClientId, watch: Option<RelayWatch>) {
        let mut tables = self.tables.lock();
        if tables.by_device.get(device) == watch.as_ref() {
            return;
        }
        if tables.by_device.is_empty() {
            self.started.notify_one();
        }

        if let Some(previous) = tables.by_device.remove(device)
            && let Some(devices) = tables.by_watch.get_mut(&previous)
        {
            devices.remove(device);
            if devices.is_empty() {
                tables.by_watch.remove(&previous);
            }
        }
        if let Some(watch) = watch {
            tables.by_device.insert(device.clone(), watch.clone());
            tables
                .by_watch
                .entry(watch)
                .or_default()
                .insert(device.clone());
        }
    }

    pub(super) fn page(&self, after: Option<&RelayWatch>, limit: usize) -> Vec<RelayWatch> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let tables = self.tables.lock();
        let entries = tables
            .by_watch
            .range::<RelayWatch, _>((start, Bound::Unbounded));
        entries
            .take(limit)
            .map(|(watch, _)| watch.clone())
            .collect()
    }

    pub(super) fn devices(&self, watch: &RelayWatch, limit: usize) -> Vec<ClientId> {
        let tables = self.tables.lock();
        let devices = tables.by_watch.get(watch).into_iter().flatten();
        devices.take(limit).cloned().collect()
    }
}
