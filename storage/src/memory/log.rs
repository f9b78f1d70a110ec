//! In-memory log.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    sync::Arc,
};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{
    log::{GroupId, GroupLog, LogError, Meta, SyncStats, WriteCallback, find_gap},
    space::WritePurpose,
};

/// An in-memory [`GroupLog`]. Clones share state. [`MemoryLog::crash_copy`] simulates a restart.
///
/// Writes are durable immediately unless the test holds them.
#[derive(Clone, Default)]
pub struct MemoryLog(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    groups: BTreeMap<GroupId, Group>,
    durable_groups: BTreeMap<GroupId, Group>,
    callbacks: VecDeque<WriteCallback>,
    is_holding: bool,
    is_full: bool,
    is_maintenance_only: bool,
    sync_stats: SyncStats,
}

#[derive(Clone, Default)]
struct Group {
    entries: BTreeMap<u64, Bytes>,
    metas: BTreeMap<Meta, Bytes>,
}

impl MemoryLog {
    /// An empty log.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the state after a simulated crash: only acknowledged requests.
    #[must_use]
    pub fn crash_copy(&self) -> Self {
        let durable_groups = self.0.lock().durable_groups.clone();
        Self(Arc::new(Mutex::new(Inner {
            groups: durable_groups.clone(),
            durable_groups,
            ..Inner::default()
        })))
    }

    /// Keeps new requests from becoming durable.
    pub fn hold(&self) {
        self.0.lock().is_holding = true;
    }

    /// Makes all held requests durable and stops holding.
    pub fn release(&self) {
        let mut inner = self.0.lock();
        inner.is_holding = false;
        inner.durable_groups = inner.groups.clone();
        let callbacks = std::mem::take(&mut inner.callbacks);
        drop(inner);
        for callback in callbacks {
            callback(Ok(()));
        }
    }

    /// Simulates a disk with space for maintenance writes only.
    pub fn set_maintenance_only(&self, is_maintenance_only: bool) {
        self.0.lock().is_maintenance_only = is_maintenance_only;
    }

    /// Simulates a full disk.
    pub fn set_full(&self, full: bool) {
        self.0.lock().is_full = full;
    }

    pub fn set_sync_stats(&self, sync_stats: SyncStats) {
        self.0.lock().sync_stats = sync_stats;
    }

    fn change(&self, group: GroupId, callback: WriteCallback, change: impl Fn(&mut Group)) {
        let mut inner = self.0.lock();
        change(inner.groups.entry(group).or_default());
        if inner.is_holding {
            inner.callbacks.push_back(callback);
            return;
        }
        change(inner.durable_groups.entry(group).or_default());
        drop(inner);
        callback(Ok(()));
    }
}

impl GroupLog for MemoryLog {
    fn range(&self, group: GroupId) -> Range<u64> {
        let inner = self.0.lock();
        let entries = inner.groups.get(&group).map(|group| &group.entries);
        let first = entries.and_then(|entries| entries.first_key_value());
        let last = entries.and_then(|entries| entries.last_key_value());
        match (first, last) {
            (Some((first, _)), Some((last, _))) => *first..*last + 1,
            _ => 0..0,
        }
    }

    fn read(
        &self,
        group: GroupId,
        range: Range<u64>,
        bytes_max: usize,
    ) -> Result<Vec<(u64, Bytes)>, LogError> {
        let inner = self.0.lock();
        let Some(group) = inner.groups.get(&group) else {
            return Ok(Vec::new());
        };

        let mut bytes = 0;
        let mut entries = Vec::new();
        for (expected, (index, data)) in (range.start..range.end).zip(group.entries.range(range)) {
            if *index != expected || (bytes > 0 && bytes + data.len() > bytes_max) {
                break;
            }
            bytes += data.len();
            entries.push((*index, data.clone()));
        }
        Ok(entries)
    }

    fn append(&self, group: GroupId, entries: Vec<(u64, Bytes)>, callback: WriteCallback) {
        let last = self.range(group).end.checked_sub(1);
        if let Some((index, last)) = find_gap(last, &entries) {
            return callback(Err(LogError::Gap { group, index, last }));
        }
        if self.0.lock().is_full {
            return callback(Err(LogError::Full));
        }
        self.change(group, callback, |group| {
            group.entries.extend(entries.iter().cloned());
        });
    }

    fn truncate(&self, group: GroupId, from_index: u64, callback: WriteCallback) {
        self.change(group, callback, |group| {
            group.entries.split_off(&from_index);
        });
    }

    fn purge(&self, group: GroupId, last_index: u64, purge_meta: Bytes, callback: WriteCallback) {
        self.change(group, callback, |group| {
            group.entries = group.entries.split_off(&(last_index + 1));
            group.metas.insert(Meta::Purged, purge_meta.clone());
        });
    }

    fn meta(&self, group: GroupId, key: Meta) -> Option<Bytes> {
        self.0
            .lock()
            .groups
            .get(&group)
            .and_then(|group| group.metas.get(&key).cloned())
    }

    fn set_meta(&self, group: GroupId, key: Meta, value: Bytes, callback: WriteCallback) {
        self.change(group, callback, |group| {
            group.metas.insert(key, value.clone());
        });
    }

    fn remove(&self, group: GroupId, callback: WriteCallback) {
        self.change(group, callback, |group| *group = Group::default());
    }

    fn admits(&self, purpose: WritePurpose) -> Result<(), LogError> {
        let inner = self.0.lock();
        if inner.is_full || (inner.is_maintenance_only && purpose != WritePurpose::Maintenance) {
            Err(LogError::Full)
        } else {
            Ok(())
        }
    }

    fn sync_stats(&self) -> SyncStats {
        self.0.lock().sync_stats
    }

    fn groups_to_purge(&self) -> Vec<GroupId> {
        Vec::new()
    }
}
