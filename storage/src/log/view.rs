//! The readers' view of a group's log, including requests that are not yet durable.

use std::{collections::BTreeMap, ops::Range};

use bytes::Bytes;

use super::{GroupId, LogError, Meta};

/// Per-group cache of durable entries for slightly lagging readers. It is small because a node has
/// many groups and entries have overhead, which adds to the memory per idle device.
const RECENT_BYTES_MAX: usize = 16 << 10;

#[derive(Debug, Default)]
pub(super) struct View {
    first_index: u64,
    end_index: u64,
    /// The last entries, without holes, up to `end_index`: all that are not on disk yet, and some that are.
    recent_entries: BTreeMap<u64, Bytes>,
    recent_bytes: usize,
    /// Entries below are on disk.
    durable_end: u64,
    metas: BTreeMap<Meta, Bytes>,
    /// Truncation count. An entry requested before the last truncation may have been replaced.
    truncation_count: u64,
}

impl View {
    /// As found on disk.
    pub(super) fn recovered(range: Range<u64>, metas: BTreeMap<Meta, Bytes>) -> Self {
        let Range {
            start: first_index,
            end: end_index,
        } = range;
        Self {
            first_index,
            end_index,
            durable_end: end_index,
            metas,
            ..Self::default()
        }
    }

    pub(super) fn range(&self) -> Range<u64> {
        if self.first_index < self.end_index {
            self.first_index..self.end_index
        } else {
            0..0
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.first_index >= self.end_index
    }

    pub(super) fn meta(&self, key: Meta) -> Option<Bytes> {
        self.metas.get(&key).cloned()
    }

    pub(super) fn set_meta(&mut self, key: Meta, value: Bytes) {
        self.metas.insert(key, value);
    }

    /// Appends consecutive entries, or reports the gap.
    pub(super) fn append(
        &mut self,
        group: GroupId,
        entries: &[(u64, Bytes)],
    ) -> Result<(), LogError> {
        let last_index = self.range().end.checked_sub(1);
        if let Some((index, last_index)) = find_gap(last_index, entries) {
            return Err(LogError::Gap {
                group,
                index,
                last: last_index,
            });
        }
        let Some((first_index, _)) = entries.first() else {
            return Ok(());
        };

        if self.is_empty() {
            self.clear_recent();
            self.first_index = *first_index;
            self.durable_end = *first_index;
        }
        for (index, data) in entries {
            self.recent_bytes += data.len();
            self.recent_entries.insert(*index, data.clone());
            self.end_index = index + 1;
        }
        Ok(())
    }

    pub(super) fn truncations(&self) -> u64 {
        self.truncation_count
    }

    pub(super) fn truncate(&mut self, from_index: u64) {
        self.truncation_count += 1;
        let removed = self.recent_entries.split_off(&from_index);
        self.recent_bytes -= bytes_of(&removed);
        self.end_index = self.end_index.min(from_index);
        self.durable_end = self.durable_end.min(from_index);
    }

    pub(super) fn purge(&mut self, last_index: u64) {
        let retained = self.recent_entries.split_off(&(last_index + 1));
        self.recent_bytes -= bytes_of(&self.recent_entries);
        self.recent_entries = retained;
        self.first_index = self.first_index.max(last_index + 1);
        self.end_index = self.end_index.max(self.first_index);
    }

    /// Everything below `end_index` is on disk now, unless it was replaced since it was requested.
    pub(super) fn mark_durable_below(&mut self, end_index: u64, truncation_count: u64) {
        if truncation_count != self.truncation_count {
            return;
        }
        self.durable_end = self.durable_end.max(end_index.min(self.end_index));
        while self.recent_bytes > RECENT_BYTES_MAX {
            let Some(oldest) = self.recent_entries.first_entry() else {
                return;
            };
            if *oldest.key() >= self.durable_end {
                return;
            }
            self.recent_bytes -= oldest.remove().len();
        }
    }

    /// Splits a range into the part to read from disk and the cached entries.
    pub(super) fn read(&self, range: Range<u64>) -> (Range<u64>, Vec<(u64, Bytes)>) {
        let available = self.range();
        let start = range.start.max(available.start);
        // a range that begins before the log would have a hole at its start
        if start != range.start || start >= available.end {
            return (0..0, Vec::new());
        }
        let end = range.end.min(available.end);
        let recent = self.recent_entries.range(start..end.max(start));
        let recent: Vec<_> = recent.map(|(index, data)| (*index, data.clone())).collect();
        let from_disk_end = recent.first().map_or(end, |(index, _)| *index);
        (start..from_disk_end, recent)
    }

    /// Resets the view and counts that as a truncation.
    pub(super) fn clear(&mut self) {
        *self = Self {
            truncation_count: self.truncation_count + 1,
            ..Self::default()
        };
    }

    fn clear_recent(&mut self) {
        self.recent_entries.clear();
        self.recent_bytes = 0;
    }
}

fn bytes_of(entries: &BTreeMap<u64, Bytes>) -> usize {
    entries.values().map(Bytes::len).sum()
}

/// The first index that does not follow the one before it, with that one.
pub(crate) fn find_gap(last_index: Option<u64>, entries: &[(u64, Bytes)]) -> Option<(u64, u64)> {
    let mut last_index = last_index;
    for (index, _) in entries {
        match last_index {
            Some(last_index) if last_index.checked_add(1) != Some(*index) => {
                return Some((*index, last_index));
            },
            Some(_) | None => last_index = Some(*index),
        }
    }
    None
}
