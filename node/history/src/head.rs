//! Per-device memory buffers for records that are in the journal but not yet in a chunk.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use crate::{
    codec::batch::{self, Record},
    key::{Key, SLOTS, next_flush_time},
};

/// Memory per device besides its name and records: a map entry and three allocations.
const BUFFER_OVERHEAD_BYTES: usize = 160;
/// Number of a device's recent layouts to search before a layout is added again.
const LAYOUT_SEARCH_DEPTH: usize = 32;
/// A slot may use this many equal shares of the memory limit.
const SLOT_SHARES_MAX: usize = 3;

/// The records of one device.
#[derive(Clone, Debug, Default)]
pub(crate) struct Buffer {
    pub(crate) layouts: Vec<Arc<str>>,
    pub(crate) records: Vec<u8>,
    last_received: u64,
}

impl Buffer {
    /// Appends a record and returns the growth in bytes.
    fn push(&mut self, layout: &Arc<str>, record: Record<'_>) -> usize {
        let mut added_bytes = 0;
        let mut recent_layouts = self
            .layouts
            .iter()
            .enumerate()
            .rev()
            .take(LAYOUT_SEARCH_DEPTH);
        let existing = recent_layouts.find(|(_, existing)| Arc::ptr_eq(existing, layout));
        let layout_index = existing.map_or(self.layouts.len(), |(layout_index, _)| layout_index);
        if layout_index == self.layouts.len() {
            // Charge the layout's size to its first buffer. The other two references are the intern
            // set and the batch.
            let is_first_use = Arc::strong_count(layout) <= 2;
            added_bytes += size_of::<Arc<str>>() + if is_first_use { layout.len() } else { 0 };
            // Most devices have one layout, and `push` would reserve four.
            self.layouts.reserve_exact(usize::from(layout_index == 0));
            self.layouts.push(Arc::clone(layout));
        }

        let capacity = self.records.capacity();
        let record_bytes = record.body.len() + 16;
        if capacity - self.records.len() < record_bytes {
            // Doubling would leave a quarter of all memory unused. The first record often stays
            // alone, such as the connect of an idle device.
            let reserve_bytes = if capacity == 0 {
                record_bytes
            } else {
                record_bytes * 3
            };
            self.records.reserve_exact(reserve_bytes.max(capacity / 3));
        }

        let record = Record {
            layout: layout_index,
            ..record
        };
        record.put(&mut self.records, self.last_received);
        self.last_received = record.received;
        added_bytes + self.records.capacity() - capacity
    }
}

/// The devices that are flushed together.
#[derive(Debug, Default)]
pub(crate) struct Slot {
    pub(crate) buffers: HashMap<Box<str>, Buffer>,
    pub(crate) bytes: usize,
    /// First journal file with records of this slot. Chunks built from this file or a later one
    /// contain the buffered records.
    pub(crate) first_journal: Option<u64>,
    /// Time of the next flush.
    pub(crate) flush_at: Option<u64>,
    /// Last journal file whose records of this slot are in chunks.
    pub(crate) flushed_journal: u64,
}

/// All buffers of a table.
#[derive(Debug, Default)]
pub(crate) struct Head {
    pub(crate) slots: [Slot; SLOTS],
    layouts: HashSet<Arc<str>>,
}

impl Head {
    /// Applies a journal batch. Skips records that are already in chunks.
    pub(crate) fn apply(&mut self, bytes: &[u8], journal_number: u64, now: u64) -> Option<()> {
        let Self { slots, layouts } = self;
        let intern = |layout: &str| {
            layouts.get(layout).cloned().unwrap_or_else(|| {
                let layout: Arc<str> = layout.into();
                layouts.insert(Arc::clone(&layout));
                layout
            })
        };

        batch::read(bytes, intern, |device, layout, record| {
            let slot_index = Key::for_device(device).slot();
            let slot = slots.get_mut(slot_index);
            let Some(slot) = slot.filter(|slot| slot.flushed_journal < journal_number) else {
                return;
            };

            if slot.first_journal.is_none() {
                slot.first_journal = Some(journal_number);
                slot.flush_at = Some(next_flush_time(slot_index, record.received.min(now)));
            }
            slot.bytes += if let Some(buffer) = slot.buffers.get_mut(device) {
                buffer.push(layout, record)
            } else {
                let buffer = slot.buffers.entry(device.into()).or_default();
                BUFFER_OVERHEAD_BYTES + device.len() + buffer.push(layout, record)
            };
        })
    }

    /// Marks a slot as flushed up to `journal_number`. Returns its buffers, so that the caller can free
    /// them outside the lock.
    pub(crate) fn clear(&mut self, slot: usize, journal_number: u64) -> Option<Slot> {
        let empty = Slot {
            flushed_journal: journal_number,
            ..Slot::default()
        };
        Some(std::mem::replace(self.slots.get_mut(slot)?, empty))
    }

    /// Returns the slots to flush so that the rest fits into `bytes_max`, largest first.
    ///
    /// A fleet fills all slots at the same rate. With an equal limit for each, all would be flushed
    /// at once, and no report would be acknowledged meanwhile.
    pub(crate) fn slots_to_evict(&self, bytes_max: usize) -> Vec<usize> {
        let mut sizes: Vec<_> = self.slots.iter().map(|slot| slot.bytes).zip(0..).collect();
        sizes.sort_unstable();
        let mut total_bytes: usize = sizes.iter().map(|(bytes, _)| bytes).sum();

        let mut evicted = Vec::new();
        while let Some((bytes, slot_index)) = sizes.pop()
            && (total_bytes > bytes_max || bytes > bytes_max / SLOTS * SLOT_SHARES_MAX)
        {
            total_bytes -= bytes;
            evicted.push(slot_index);
        }
        evicted
    }

    /// Removes the layouts that no buffer references.
    pub(crate) fn forget_unused_layouts(&mut self) {
        self.layouts.retain(|layout| Arc::strong_count(layout) > 1);
    }

    /// The first journal file that is still needed.
    pub(crate) fn first_journal(&self) -> Option<u64> {
        let slots = self.slots.iter();
        slots.filter_map(|slot| slot.first_journal).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_that_fill_at_the_same_rate_are_flushed_one_at_a_time() {
        const BYTES_MAX: usize = SLOTS * 1000;
        let mut head = Head::default();
        for _ in 0..1000 {
            for slot in &mut head.slots {
                slot.bytes += 10;
            }
            let evicted = head.slots_to_evict(BYTES_MAX);
            assert!(evicted.len() <= 1, "{evicted:?}");
            for number in evicted {
                head.clear(number, 1);
            }
            assert!(head.slots.iter().map(|slot| slot.bytes).sum::<usize>() <= BYTES_MAX);
        }
    }
}
