//! Write path of a table: journal, then head, then chunks.
//!
//! Invariant: a journaled record is read exactly once, whenever the process stops. The commit that
//! writes a slot's chunks also records the last journal file that they cover, and replay skips
//! those records.

use std::sync::Arc;

use super::journal::{self, Journal};
use crate::{
    codec::{
        batch::Record,
        chunk::{self, RECORDS_MAX},
        row::Row,
    },
    error::FileError,
    files::Part,
    head::Slot,
    key::{DAY, Key, SLOTS, WINDOW},
    partition::Partition,
    store::Table,
};

/// Maximum events per chunk. Each event can be 16 KiB.
const EVENTS_MAX: usize = 64;

/// The writing side of a table.
#[derive(Debug)]
pub(super) struct TableWriter {
    table: Arc<Table>,
    journal: Journal,
    /// Size of the head above which slots are flushed early.
    bytes_max: usize,
}

impl TableWriter {
    /// Opens the table and replays unflushed journal records.
    pub(super) fn open(table: Arc<Table>, bytes_max: usize, now: u64) -> Result<Self, FileError> {
        let flushed = read_flush_positions(&table)?;
        for (slot, flushed) in table.head.write().slots.iter_mut().zip(flushed) {
            *slot = Slot {
                flushed_journal: flushed,
                ..Slot::default()
            };
        }

        let last_flushed_journal = flushed.into_iter().max().unwrap_or(0);
        let writer = Self {
            journal: Journal::open(&table.folder, last_flushed_journal)?,
            bytes_max,
            table,
        };

        for journal_number in writer.journal.numbers() {
            let Table { folder, head, .. } = writer.table.as_ref();
            journal::replay(folder, journal_number, |batch| {
                head.write().apply(batch, journal_number, now)
            });
            let full_slots = head.read().slots_to_evict(bytes_max);
            if let Err(error) = writer.flush(&full_slots, journal_number, now) {
                // The writer's next iteration retries and reports the error.
                tracing::debug!(%error, "a flush during the replay of the journal");
            }
        }
        Ok(writer)
    }

    /// Persists a batch, and then lets readers see it.
    pub(super) fn append(&mut self, batch: &[u8], now: u64) -> Result<(), FileError> {
        let journal_number = self.journal.append(&self.table.folder, batch, now)?;
        let applied = self.table.head.write().apply(batch, journal_number, now);
        applied.ok_or(FileError::Format)
    }

    pub(super) const fn is_synced(&self) -> bool {
        self.journal.is_synced()
    }

    pub(super) fn sync(&mut self) -> Result<(), FileError> {
        Ok(self.journal.sync()?)
    }

    /// Flushes the slots that are due or full.
    pub(super) fn flush_due(&mut self, now: u64) -> Result<(), FileError> {
        // A due time more than one window ahead means that the clock was set back.
        let is_due = |due: u64| due <= now || due > now + WINDOW;
        let mut slots = self.slots(|slot| slot.flush_at.is_some_and(is_due));
        slots.extend(self.table.head.read().slots_to_evict(self.bytes_max));
        if !slots.is_empty() {
            let journal_number = self.journal.rotate()?;
            self.flush(&slots, journal_number, now)?;
        }
        let first_needed = self.table.head.read().first_journal();
        Ok(self.journal.trim(&self.table.folder, first_needed)?)
    }

    fn slots(&self, selected: impl Fn(&Slot) -> bool) -> Vec<usize> {
        let head = self.table.head.read();
        let slots = head.slots.iter().enumerate();
        let selected = slots.filter_map(|(number, slot)| selected(slot).then_some(number));
        selected.collect()
    }

    /// Writes the buffers of `slots` as chunks. They hold all records up to and including file
    /// `journal_number`.
    fn flush(&self, slots: &[usize], journal_number: u64, now: u64) -> Result<(), FileError> {
        if slots.is_empty() {
            return Ok(());
        }

        let Table { folder, head, .. } = self.table.as_ref();
        let path = folder.period(now / DAY).path;
        let _guard = self.table.flush_lock.lock();

        let write_slots = || {
            let mut partition = Partition::open_for_write(folder, &path)?;
            // Only this thread adds records, so the read lock rarely blocks another thread.
            let head = head.read();
            for (slot_index, slot) in head.slots.iter().enumerate() {
                if slots.contains(&slot_index) {
                    write_slot(
                        &mut partition,
                        &self.table,
                        slot,
                        journal_number,
                        now / WINDOW,
                    )?;
                    partition.set_flushed_journal(slot_index, journal_number)?;
                }
            }
            // The file may already be rolled up if the clock was set back.
            partition.set_rolled_up(false)?;
            partition.commit()
        };

        match write_slots() {
            Err(error) if error.is_corruption() => {
                folder.quarantine(&path, &error)?;
                write_slots()?;
            },
            result => result?,
        }

        for slot in slots {
            let cleared = head.write().clear(*slot, journal_number);
            drop(cleared);
        }
        head.write().forget_unused_layouts();
        Ok(())
    }
}

/// Returns the last flushed journal file of each slot.
fn read_flush_positions(table: &Table) -> Result<[u64; SLOTS], FileError> {
    let mut flushed = [0; SLOTS];
    let periods = table.folder.periods()?;
    for period in periods.iter().filter(|period| !period.is_set_aside) {
        let mut read = || {
            let Some(partition) = Partition::open_for_read(&period.path)? else {
                return Ok(());
            };
            for (slot, flushed) in flushed.iter_mut().enumerate() {
                *flushed = partition.flushed_journal(slot)?.max(*flushed);
            }
            Ok::<_, FileError>(())
        };
        match read() {
            // Replay restores the records that are still in the journal.
            Err(error) if error.is_corruption() => table.folder.quarantine(&period.path, &error)?,
            read => read?,
        }
    }
    Ok(flushed)
}

fn write_slot(
    partition: &mut Partition,
    table: &Table,
    slot: &Slot,
    journal_number: u64,
    window: u64,
) -> Result<(), FileError> {
    let part = table.folder.part;
    let buffers = slot.buffers.iter();
    let mut buffers: Vec<_> = buffers
        .map(|(device, buffer)| (Key::for_device(device), device, buffer))
        .collect();
    buffers.sort_unstable_by_key(|(key, ..)| *key);

    for (key, device, buffer) in buffers {
        let mut records = Vec::with_capacity(32);
        let cutoff = table.erasures.read().cutoff(device).millis();
        records
            .extend(Record::decode_all(&buffer.records).filter(|record| record.received >= cutoff));
        let (mut records, records_per_chunk) = match part {
            Part::Samples => (chunk::sort_and_dedup(records), RECORDS_MAX),
            Part::Changes | Part::Events | Part::Hourly => (records, EVENTS_MAX),
        };

        for records in records.chunks_mut(records_per_chunk) {
            let (first_time, last_time) =
                records.iter().fold((u64::MAX, 0), |(first, last), record| {
                    (first.min(record.at), last.max(record.at))
                });
            let body = if part == Part::Samples {
                chunk::encode(records, &buffer.layouts, &mut partition.dictionary)
            } else {
                Record::encode_all(records)
            };
            let row = Row {
                device,
                source: journal_number,
                body: &body,
            };
            partition.add_chunk(window, key, first_time, last_time, &row.encode())?;
        }
    }
    Ok(())
}
