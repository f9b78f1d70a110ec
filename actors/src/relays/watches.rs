//! This node's devices by the relay that their presence depends on. Recovery rebuilds it from the records.

use std::{
    cmp::Reverse,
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
    pub(super) wakeup: Arc<Notify>,
}

#[derive(Default)]
struct Tables {
    by_device: BTreeMap<ClientId, Arc<RelayWatch>>,
    /// One flat set, because many devices are the only device of their relay.
    by_watch: BTreeSet<Entry>,
}

/// An entry without a device is a range bound that sorts after all devices of its watch.
type Entry = (Arc<RelayWatch>, Reverse<Option<ClientId>>);

fn upper_bound(watch: &RelayWatch) -> Entry {
    (Arc::new(watch.clone()), Reverse(None))
}

impl RelayWatches {
    pub(crate) fn set(&self, device: &ClientId, watch: Option<RelayWatch>) {
        let mut tables = self.tables.lock();
        if tables.by_device.get(device).map(Arc::as_ref) == watch.as_ref() {
            return;
        }
        if tables.by_device.is_empty() {
            self.wakeup.notify_one();
        }

        let key = Reverse(Some(device.clone()));
        if let Some(previous) = tables.by_device.remove(device) {
            tables.by_watch.remove(&(previous, key.clone()));
        }
        if let Some(watch) = watch.map(Arc::new) {
            tables.by_device.insert(device.clone(), Arc::clone(&watch));
            tables.by_watch.insert((watch, key));
        }
    }

    pub(super) fn page(&self, after: Option<&RelayWatch>, limit: usize) -> Vec<RelayWatch> {
        let watches =
            std::iter::successors(self.next_after(after), |watch| self.next_after(Some(watch)));
        watches.take(limit).collect()
    }

    fn next_after(&self, after: Option<&RelayWatch>) -> Option<RelayWatch> {
        let start = after
            .map(upper_bound)
            .map_or(Bound::Unbounded, Bound::Excluded);
        let tables = self.tables.lock();
        let (watch, _) = tables
            .by_watch
            .range::<Entry, _>((start, Bound::Unbounded))
            .next()?;
        Some(RelayWatch::clone(watch))
    }

    pub(super) fn devices(&self, watch: &RelayWatch, limit: usize) -> Vec<ClientId> {
        let tables = self.tables.lock();
        let entries = tables.by_watch.range(..upper_bound(watch)).rev();
        entries
            .take_while(|(other, _)| **other == *watch)
            .filter_map(|(_, device)| device.0.clone())
            .take(limit)
            .collect()
    }
}
