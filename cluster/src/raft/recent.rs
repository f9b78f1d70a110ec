//! State shared by a group, its log and its state machine.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicBool, AtomicU64},
};

use openraft::EntryPayload;
use parking_lot::Mutex;

use crate::raft::types::{Entry, Payload};

/// Shared between the log, the state machine and the owner of a group.
#[derive(Debug, Default)]
pub(crate) struct Common {
    /// Entries from their append until a little after they were applied.
    pub(crate) recent_entries: Mutex<EntryCache>,
    /// Number of truncations caused by another leader's entries.
    pub(crate) truncations: AtomicU64,
    /// The group is stopping, so retries on a full disk must end.
    pub(crate) stopping: AtomicBool,
}

/// Maximum cached entries. One is in flight per group that this node owns. The others serve
/// slightly lagging followers.
const RECENT_ENTRIES_MAX: usize = 16;
/// Maximum bytes of entries cached between append and apply.
const RECENT_BYTES_MAX: usize = 16 << 20;
/// Maximum bytes of applied entries that stay cached: 4 MiB for 64 groups.
const APPLIED_BYTES_MAX: usize = 64 << 10;

/// Cache of recent entries. It avoids disk reads for applying and for the slower follower.
#[derive(Debug, Default)]
pub(crate) struct EntryCache {
    entries: VecDeque<Entry>,
    bytes: usize,
}

impl EntryCache {
    /// Caches newly appended entries.
    pub(crate) fn push(&mut self, entry: Entry) {
        if self
            .entries
            .back()
            .is_some_and(|last| last.log_id.index + 1 != entry.log_id.index)
        {
            self.clear();
        }

        self.bytes += payload_bytes(&entry);
        self.entries.push_back(entry);
        while self.entries.len() > RECENT_ENTRIES_MAX || self.bytes > RECENT_BYTES_MAX {
            self.pop_front();
        }
    }

    fn pop_front(&mut self) {
        if let Some(entry) = self.entries.pop_front() {
            self.bytes -= payload_bytes(&entry);
        }
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
        self.bytes = 0;
    }

    /// The entries of a range, if all of them are here.
    pub(crate) fn get(&self, start: u64, end: u64) -> Option<Vec<Entry>> {
        let first_index = self.entries.front()?.log_id.index;
        let skip = usize::try_from(start.checked_sub(first_index)?).ok()?;
        let count = usize::try_from(end.checked_sub(start)?).ok()?;
        let entries: Vec<Entry> = self
            .entries
            .iter()
            .skip(skip)
            .take(count)
            .cloned()
            .collect();
        (entries.len() == count).then_some(entries)
    }

    /// Evicts applied entries down to the size limit.
    pub(crate) fn trim_applied(&mut self, index: u64) {
        while self.bytes > APPLIED_BYTES_MAX && self.starts_at_or_before(index) {
            self.pop_front();
        }
    }

    /// Evicts purged entries.
    pub(crate) fn remove_purged(&mut self, index: u64) {
        while self.starts_at_or_before(index) {
            self.pop_front();
        }
    }

    fn starts_at_or_before(&self, index: u64) -> bool {
        let first = self.entries.front();
        first.is_some_and(|entry| entry.log_id.index <= index)
    }
}

pub(super) fn payload_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(Payload(bytes)) => bytes.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use openraft::{CommittedLeaderId, LogId};

    use super::*;

    fn entry(index: u64, bytes: usize) -> Entry {
        Entry {
            log_id: LogId::new(CommittedLeaderId::new(1, 1), index),
            payload: EntryPayload::Normal(Payload(vec![0; bytes].into())),
        }
    }

    #[test]
    fn applied_entries_are_cached_up_to_a_size_limit() {
        let mut recent = EntryCache::default();
        for index in 1..=4 {
            recent.push(entry(index, 1000));
        }
        recent.trim_applied(4);
        assert_eq!(recent.get(2, 5).map(|found| found.len()), Some(3));
        recent.push(entry(5, APPLIED_BYTES_MAX));
        recent.trim_applied(4);
        assert!(recent.get(4, 5).is_none(), "too many bytes");
        assert!(recent.get(5, 6).is_some(), "not applied yet");
        recent.remove_purged(5);
        assert!(recent.get(5, 6).is_none());
        assert_eq!(recent.bytes, 0);
    }
}
