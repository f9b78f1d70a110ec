//! Finds the records of devices in a table.
//!
//! Law: each is met once, also while the writer moves them from the head into chunks. The head is copied *before* the files are
//! opened, and chunks that were made of what was copied are passed over.

use std::{
    cell::Cell,
    collections::HashMap,
    path::PathBuf,
    time::{Duration, Instant},
};

use crate::{
    codec::row::{Dictionary, Row},
    error::FileError,
    files::{Folder, Period},
    head::Buffer,
    key::{self, DAY, Key, KeyRange, LATE, SLOTS, WINDOWS_PER_DAY},
    partition::Partition,
    query::{Answer, Exceeded, Target},
    store::Table,
};

/// A query gives up after so long, before its asker does.
const TIME_MAX: Duration = Duration::from_secs(15);

/// Some records of one device.
#[derive(Clone, Copy)]
pub(super) enum Found<'a> {
    Buffer(&'a Buffer),
    Chunk(&'a [u8], &'a Dictionary),
}

/// The times that are still wanted, the end not included. A visitor that has enough narrows them.
pub(super) type Wanted = Cell<(u64, u64)>;

/// An open file.
pub(super) struct Open {
    pub(super) first_day: u64,
    pub(super) end_day: u64,
    pub(super) path: PathBuf,
    pub(super) partition: Partition,
}

/// What went wrong during a query.
pub(super) struct Trouble {
    is_damaged: Cell<bool>,
    began: Instant,
    is_late: Cell<bool>,
}

impl Trouble {
    pub(super) fn new() -> Self {
        Self {
            is_damaged: Cell::new(false),
            began: Instant::now(),
            is_late: Cell::new(false),
        }
    }

    /// The value, if the file could be read.
    pub(super) fn check<T>(
        &self,
        (folder, path): (&Folder, &PathBuf),
        read: Result<T, FileError>,
    ) -> Option<T> {
        let error = match read {
            Ok(value) => return Some(value),
            Err(error) => error,
        };
        self.is_damaged.set(true);
        if error.is_damage() {
            folder.tell_damage(path, &error);
        } else {
            tracing::warn!(path = %path.display(), %error, "cannot read a history file");
        }
        None
    }

    pub(super) fn is_late(&self) -> bool {
        self.is_late.set(self.began.elapsed() > TIME_MAX);
        self.is_late.get()
    }

    /// Opens those files of a folder that are `wanted`. One that was set aside counts as damage if it is of these times.
    pub(super) fn open(
        &self,
        folder: &Folder,
        (from, to): (u64, u64),
        wanted: impl Fn(&Period) -> bool,
    ) -> Vec<Open> {
        let periods = folder.periods().map_err(FileError::from);
        let periods = self.check((folder, &folder.path), periods);
        let periods = periods.into_iter().flatten().filter(wanted);
        let open = periods.filter_map(|period| {
            if period.is_set_aside {
                let overlaps = period.first_day * DAY < to && period.end_day * DAY > from;
                self.is_damaged.set(self.is_damaged.get() || overlaps);
                return None;
            }
            let partition = self.check((folder, &period.path), Partition::read(&period.path))??;
            Some(Open {
                first_day: period.first_day,
                end_day: period.end_day,
                path: period.path,
                partition,
            })
        });
        open.collect()
    }

    /// Visits the rows from one id to another. The visitor says `None` of one that it cannot read.
    pub(super) fn rows(
        &self,
        (folder, file): (&Folder, &Open),
        ids: (i64, i64),
        mut visit: impl FnMut(i64, Row<'_>) -> Option<()>,
    ) {
        let read = file.partition.rows(ids, |id, bytes| {
            let visited = Row::decode(bytes).and_then(|row| visit(id, row));
            self.check((folder, &file.path), visited.ok_or(FileError::Checksum));
        });
        self.check((folder, &file.path), read);
    }

    pub(super) fn tell(&self, answer: Answer) -> Answer {
        let late = self.is_late.get().then_some(Exceeded::Time);
        let is_damaged = self.is_damaged.get();
        match answer.exceeded.max(late) {
            Some(exceeded) => Answer {
                exceeded: Some(exceeded),
                ..Answer::default()
            },
            None => Answer {
                is_damaged,
                ..answer
            },
        }
    }
}

/// A table as it is at one moment.
pub(super) struct Scan<'a> {
    folder: &'a Folder,
    trouble: &'a Trouble,
    buffers: HashMap<Box<str>, Buffer>,
    first_journals: [Option<u64>; SLOTS],
    /// The oldest first, each with its first and last window.
    pub(super) files: Vec<(Open, (u64, u64))>,
}

impl<'a> Scan<'a> {
    /// For some devices.
    pub(super) fn named(
        table: &'a Table,
        devices: &[Target],
        times: (u64, u64),
        trouble: &'a Trouble,
    ) -> Self {
        let head = table.head.read();
        let buffers = devices.iter().filter_map(|target| {
            let slot = head.slots.get(Key::of(&target.device).slot())?;
            let (device, buffer) = slot.buffers.get_key_value(target.device.as_str())?;
            Some((device.clone(), buffer.clone()))
        });
        let buffers = buffers.collect();
        let first_journals = head.slots.each_ref().map(|slot| slot.first_journal);
        drop(head);
        Self::new(table, (buffers, first_journals), times, trouble)
    }

    /// For a share of all devices.
    pub(super) fn share(
        table: &'a Table,
        keys: KeyRange,
        times: (u64, u64),
        trouble: &'a Trouble,
    ) -> Self {
        let head = table.head.read();
        let buffers = head.slots.iter().flat_map(|slot| &slot.buffers);
        let buffers = buffers.filter(|(device, _)| keys.has(Key::of(device)));
        let buffers = buffers.map(|(device, buffer)| (device.clone(), buffer.clone()));
        let buffers = buffers.collect();
        let first_journals = head.slots.each_ref().map(|slot| slot.first_journal);
        drop(head);
        Self::new(table, (buffers, first_journals), times, trouble)
    }

    fn new(
        table: &'a Table,
        (buffers, first_journals): (HashMap<Box<str>, Buffer>, [Option<u64>; SLOTS]),
        times: (u64, u64),
        trouble: &'a Trouble,
    ) -> Self {
        let folder = &table.folder;
        // Any file may have late chunks of these times.
        let files = trouble.open(folder, times, |_| true).into_iter();
        let files = files.filter_map(|file| {
            let windows = trouble.check((folder, &file.path), file.partition.windows())??;
            Some((file, windows))
        });
        Self {
            folder,
            trouble,
            buffers,
            first_journals,
            files: files.collect(),
        }
    }

    /// Visits what one device may have at the wanted times, roughly in their order or against it.
    pub(super) fn device(
        &self,
        device: &str,
        wanted: &Wanted,
        backwards: bool,
        mut visit: impl FnMut(Found<'_>) -> Option<()>,
    ) {
        let buffer = self.buffers.get(device).map(Found::Buffer);
        if let Some(buffer) = buffer.filter(|_| backwards) {
            visit(buffer);
        }
        let keys = KeyRange::only(Key::of(device));
        self.chunks(keys, wanted, backwards, |whose, found| {
            if whose == device {
                visit(found)
            } else {
                Some(())
            }
        });
        if let Some(buffer) = buffer.filter(|_| !backwards) {
            visit(buffer);
        }
    }

    /// Visits what the devices of a share may have at the wanted times.
    pub(super) fn all(
        &self,
        keys: KeyRange,
        wanted: &Wanted,
        mut visit: impl FnMut(&str, Found<'_>) -> Option<()>,
    ) {
        self.chunks(keys, wanted, false, &mut visit);
        for (device, buffer) in &self.buffers {
            visit(device, Found::Buffer(buffer));
        }
    }

    fn chunks(
        &self,
        keys: KeyRange,
        wanted: &Wanted,
        backwards: bool,
        mut visit: impl FnMut(&str, Found<'_>) -> Option<()>,
    ) {
        let overlaps = |(first, end): (u64, u64)| {
            let (from, to) = wanted.get();
            from < to && end > from && first < to && !self.trouble.is_late()
        };
        for (file, (first, last)) in ordered(self.files.iter(), backwards) {
            let mut read = |ids: (i64, i64), late: i64| {
                self.trouble.rows((self.folder, file), ids, |id, row| {
                    if id & LATE != late || self.is_copied(&row) {
                        return Some(());
                    }
                    visit(
                        row.device,
                        Found::Chunk(row.body, &file.partition.dictionary),
                    )
                });
            };
            for window in ordered(*first..=*last, backwards) {
                if overlaps(key::usual_times(file.first_day * WINDOWS_PER_DAY + window)) {
                    read(keys.chunk_ids(window), 0);
                }
            }
            let late = file.partition.late_chunks(keys, wanted.get());
            let late = self.trouble.check((self.folder, &file.path), late);
            for (id, first, last) in ordered(late.into_iter().flatten(), backwards) {
                if overlaps((first, last.saturating_add(1))) {
                    read((id, id), LATE);
                }
            }
        }
    }

    fn is_copied(&self, row: &Row<'_>) -> bool {
        let first = self.first_journals.get(Key::of(row.device).slot());
        matches!(first, Some(Some(first)) if row.source >= *first)
    }
}

fn ordered<T>(
    mut all: impl DoubleEndedIterator<Item = T>,
    backwards: bool,
) -> impl Iterator<Item = T> {
    std::iter::from_fn(move || {
        if backwards {
            all.next_back()
        } else {
            all.next()
        }
    })
}
