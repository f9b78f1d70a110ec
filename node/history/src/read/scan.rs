//! Scans a table for the records of devices.
//!
//! Invariant: a scan visits each record once, even while the writer flushes the head to chunks. The
//! scan copies the head *before* it opens the files, and skips chunks built from the copied
//! records.

use std::{
    cell::Cell,
    collections::HashMap,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use crate::{
    codec::row::{Dictionary, Row},
    error::FileError,
    files::{Folder, Period},
    head::Buffer,
    key::{self, DAY, Key, KeyRange, LATE, SLOTS, WINDOWS_PER_DAY},
    partition::Partition,
    query::{LimitExceeded, QueryResult, Target},
    store::Table,
};

/// Query timeout. Shorter than the caller's timeout.
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);

/// Some records of one device.
#[derive(Clone, Copy)]
pub(super) enum RecordBlock<'a> {
    Buffer(&'a Buffer),
    Chunk(&'a [u8], &'a Dictionary),
}

/// Half-open time range that remains to be scanned. A visitor narrows it once it has enough
/// results.
pub(super) type ScanRange = Cell<(u64, u64)>;

pub(super) struct OpenPartition {
    pub(super) first_day: u64,
    pub(super) end_day: u64,
    pub(super) path: PathBuf,
    pub(super) partition: Partition,
}

/// Tracks read errors and the timeout of a query.
pub(super) struct QueryContext {
    is_damaged: Cell<bool>,
    started_at: Instant,
    timed_out: Cell<bool>,
}

impl QueryContext {
    pub(super) fn new() -> Self {
        Self {
            is_damaged: Cell::new(false),
            started_at: Instant::now(),
            timed_out: Cell::new(false),
        }
    }

    /// Returns the value, or records the read error and returns `None`.
    pub(super) fn ok_or_report<T>(
        &self,
        folder: &Folder,
        path: &Path,
        result: Result<T, FileError>,
    ) -> Option<T> {
        let error = match result {
            Ok(value) => return Some(value),
            Err(error) => error,
        };

        self.is_damaged.set(true);
        if error.is_corruption() {
            folder.report_corruption(path, &error);
        } else {
            tracing::warn!(path = %path.display(), %error, "cannot read a history file");
        }
        None
    }

    pub(super) fn is_timed_out(&self) -> bool {
        self.timed_out
            .set(self.started_at.elapsed() > QUERY_TIMEOUT);
        self.timed_out.get()
    }

    /// Opens the selected files of a folder. A quarantined file that overlaps the time range marks
    /// the result as damaged.
    pub(super) fn open(
        &self,
        folder: &Folder,
        (from, to): (u64, u64),
        is_selected: impl Fn(&Period) -> bool,
    ) -> Vec<OpenPartition> {
        let periods = folder.periods().map_err(FileError::from);
        let periods = self.ok_or_report(folder, &folder.path, periods);
        let periods = periods.into_iter().flatten().filter(is_selected);

        let partitions = periods.filter_map(|period| {
            if period.is_set_aside {
                let overlaps = period.first_day * DAY < to && period.end_day * DAY > from;
                self.is_damaged.set(self.is_damaged.get() || overlaps);
                return None;
            }
            let partition =
                self.ok_or_report(folder, &period.path, Partition::open_for_read(&period.path))??;
            Some(OpenPartition {
                first_day: period.first_day,
                end_day: period.end_day,
                path: period.path,
                partition,
            })
        });
        partitions.collect()
    }

    /// Visits the rows in an ID range. The visitor returns `None` for a row that it cannot decode.
    pub(super) fn rows(
        &self,
        folder: &Folder,
        file: &OpenPartition,
        ids: (i64, i64),
        mut visit: impl FnMut(i64, Row<'_>) -> Option<()>,
    ) {
        let result = file.partition.rows(ids, |id, bytes| {
            let visited = Row::decode(bytes).and_then(|row| visit(id, row));
            self.ok_or_report(folder, &file.path, visited.ok_or(FileError::Checksum));
        });
        self.ok_or_report(folder, &file.path, result);
    }

    pub(super) fn finish(&self, result: QueryResult) -> QueryResult {
        let time_exceeded = self.timed_out.get().then_some(LimitExceeded::Time);
        let is_damaged = self.is_damaged.get();
        match result.exceeded_limit.max(time_exceeded) {
            Some(exceeded) => QueryResult {
                exceeded_limit: Some(exceeded),
                ..QueryResult::default()
            },
            None => QueryResult {
                is_damaged,
                ..result
            },
        }
    }
}

/// A point-in-time view of a table.
pub(super) struct Scan<'a> {
    folder: &'a Folder,
    context: &'a QueryContext,
    buffers: HashMap<Box<str>, Buffer>,
    first_journals: [Option<u64>; SLOTS],
    /// Oldest first, each with its first and last window.
    pub(super) files: Vec<(OpenPartition, (u64, u64))>,
}

impl<'a> Scan<'a> {
    /// Creates a scan of the given devices.
    pub(super) fn for_devices(
        table: &'a Table,
        devices: &[Target],
        time_range: (u64, u64),
        context: &'a QueryContext,
    ) -> Self {
        let head = table.head.read();
        let buffers = devices.iter().filter_map(|target| {
            let slot = head.slots.get(Key::for_device(&target.device).slot())?;
            let (device, buffer) = slot.buffers.get_key_value(target.device.as_str())?;
            Some((device.clone(), buffer.clone()))
        });
        let buffers = buffers.collect();
        let first_journals = head.slots.each_ref().map(|slot| slot.first_journal);
        drop(head);

        Self::new(table, buffers, &first_journals, time_range, context)
    }

    /// Creates a scan of all devices in a key range.
    pub(super) fn for_key_range(
        table: &'a Table,
        keys: KeyRange,
        time_range: (u64, u64),
        context: &'a QueryContext,
    ) -> Self {
        let head = table.head.read();
        let buffers = head.slots.iter().flat_map(|slot| &slot.buffers);
        let buffers = buffers.filter(|(device, _)| keys.contains(Key::for_device(device)));
        let buffers = buffers.map(|(device, buffer)| (device.clone(), buffer.clone()));
        let buffers = buffers.collect();
        let first_journals = head.slots.each_ref().map(|slot| slot.first_journal);
        drop(head);
        Self::new(table, buffers, &first_journals, time_range, context)
    }

    fn new(
        table: &'a Table,
        buffers: HashMap<Box<str>, Buffer>,
        first_journals: &[Option<u64>; SLOTS],
        time_range: (u64, u64),
        context: &'a QueryContext,
    ) -> Self {
        let folder = &table.folder;
        // Any file may hold late chunks for this time range.
        let files = context.open(folder, time_range, |_| true).into_iter();
        let files = files.filter_map(|file| {
            let windows = context.ok_or_report(folder, &file.path, file.partition.windows())??;
            Some((file, windows))
        });

        Self {
            folder,
            context,
            buffers,
            first_journals: *first_journals,
            files: files.collect(),
        }
    }

    /// Visits one device's data that may overlap `scan_range`, in approximate time order or its
    /// reverse.
    pub(super) fn visit_device(
        &self,
        device: &str,
        scan_range: &ScanRange,
        backwards: bool,
        mut visit: impl FnMut(RecordBlock<'_>) -> Option<()>,
    ) {
        let buffer = self.buffers.get(device).map(RecordBlock::Buffer);
        if let Some(buffer) = buffer.filter(|_| backwards) {
            visit(buffer);
        }

        let keys = KeyRange::single(Key::for_device(device));
        self.visit_chunks(keys, scan_range, backwards, |row_device, block| {
            if row_device == device {
                visit(block)
            } else {
                Some(())
            }
        });

        if let Some(buffer) = buffer.filter(|_| !backwards) {
            visit(buffer);
        }
    }

    /// Visits the data in a key range that may overlap `scan_range`.
    pub(super) fn visit_all(
        &self,
        keys: KeyRange,
        scan_range: &ScanRange,
        mut visit: impl FnMut(&str, RecordBlock<'_>) -> Option<()>,
    ) {
        self.visit_chunks(keys, scan_range, false, &mut visit);
        for (device, buffer) in &self.buffers {
            visit(device, RecordBlock::Buffer(buffer));
        }
    }

    fn visit_chunks(
        &self,
        keys: KeyRange,
        scan_range: &ScanRange,
        backwards: bool,
        mut visit: impl FnMut(&str, RecordBlock<'_>) -> Option<()>,
    ) {
        let overlaps = |(first, end): (u64, u64)| {
            let (from, to) = scan_range.get();
            from < to && end > from && first < to && !self.context.is_timed_out()
        };

        for (file, (first, last)) in ordered(self.files.iter(), backwards) {
            let mut read_rows = |ids: (i64, i64), late: i64| {
                self.context.rows(self.folder, file, ids, |id, row| {
                    if id & LATE != late || self.is_also_buffered(&row) {
                        return Some(());
                    }
                    visit(
                        row.device,
                        RecordBlock::Chunk(row.body, &file.partition.dictionary),
                    )
                });
            };

            for window in ordered(*first..=*last, backwards) {
                if overlaps(key::on_time_range(
                    file.first_day * WINDOWS_PER_DAY + window,
                )) {
                    read_rows(keys.chunk_ids(window), 0);
                }
            }

            let late = file.partition.late_chunks(keys, scan_range.get());
            let late = self.context.ok_or_report(self.folder, &file.path, late);
            for (id, first, last) in ordered(late.into_iter().flatten(), backwards) {
                if overlaps((first, last.saturating_add(1))) {
                    read_rows((id, id), LATE);
                }
            }
        }
    }

    fn is_also_buffered(&self, row: &Row<'_>) -> bool {
        let first_journal = self.first_journals.get(Key::for_device(row.device).slot());
        matches!(first_journal, Some(Some(first_journal)) if row.source >= *first_journal)
    }
}

fn ordered<T>(
    mut items: impl DoubleEndedIterator<Item = T>,
    backwards: bool,
) -> impl Iterator<Item = T> {
    std::iter::from_fn(move || {
        if backwards {
            items.next_back()
        } else {
            items.next()
        }
    })
}
