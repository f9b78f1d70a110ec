//! Removes erased records from the disk.
//!
//! Queries, flushes and rollups already skip these records. A purge therefore only retires the
//! journals, and rewrites the files that still have some. It blocks the caller's thread, not the
//! writer's.

use std::{
    fs, io,
    path::Path,
    sync::atomic::{AtomicU64, Ordering::SeqCst},
};

use umbel_core::streams::Erasure;

use crate::{
    FilePath, History, Inherited,
    codec::{
        batch::Record,
        chunk, hourly,
        row::{Dictionary, Row},
    },
    error::FileError,
    files::{JOURNAL_SUFFIX, Part, Period},
    key::{DAY, Key, KeyRange, SLOTS, WINDOW, WINDOWS_PER_DAY},
    partition::Partition,
    store::{Shared, Table},
};

/// Rewriting today's file blocks the writer. A larger file waits until its day is over.
const OPEN_FILE_BYTES_MAX: u64 = if cfg!(test) { 256 << 10 } else { 32 << 20 };
/// A rewrite checks for cancellation after each range of row IDs with this many bits.
const STEP_BITS: u32 = 53;
const DAYS_PER_MONTH_MAX: u64 = 31;
/// With more erasures, one scan of a file replaces the lookups for each device.
const LOOKUPS_MAX: usize = if cfg!(test) { 2 } else { 1_000 };
/// Stores the purged position. A mark in each history file would cause an upload of that file.
const POSITION_FILE: &str = "purged";

/// Inclusive positions in the erasure log.
#[derive(Debug, Default)]
pub(crate) struct PurgeProgress {
    journals_position: AtomicU64,
    files_position: AtomicU64,
}

impl History {
    /// Returns the position in the erasure log up to which no file has erased records.
    pub fn purged(&self) -> u64 {
        let own_position = self.shared.purge.files_position.load(SeqCst);
        self.restored_stores
            .iter()
            .map(Self::purged)
            .fold(own_position, u64::min)
    }

    /// Advances [`Self::purged`] as far as possible. A file that fails does not stop the others.
    pub fn purge(&self, is_cancelled: &dyn Fn() -> bool) -> io::Result<()> {
        let mut outcome = self.purge_own(is_cancelled);
        for store in &self.restored_stores {
            let result = store.purge(is_cancelled);
            outcome = outcome.and(result);
        }
        outcome
    }

    fn purge_own(&self, is_cancelled: &dyn Fn() -> bool) -> io::Result<()> {
        let shared = self.shared.as_ref();
        let position_file = shared.config.folder.join(POSITION_FILE);
        let stored_position = fs::read_to_string(&position_file).unwrap_or_default();
        shared
            .purge
            .files_position
            .fetch_max(stored_position.parse().unwrap_or(0), SeqCst);

        let mut position = {
            // Every later step of a rollup skips the erasures up to this position.
            let _guard = shared.rollup_lock.lock();
            shared.erasures.read().progress().recorded
        };
        let purge = Purge::new(
            shared,
            shared.purge.files_position.load(SeqCst),
            is_cancelled,
        );
        if purge.erasures.is_empty() {
            shared.purge.files_position.fetch_max(position, SeqCst);
            return Ok(());
        }

        if shared.purge.journals_position.load(SeqCst) < position {
            for table in [&shared.samples, &shared.changes, &shared.events] {
                self.retire_journals(table)?;
            }
            shared.purge.journals_position.store(position, SeqCst);
        }

        let mut outcome = Ok(());
        for part in Part::ALL {
            for period in shared.folder(part).periods()? {
                match purge.purge_file(part, &period) {
                    Ok(file_position) => position = position.min(file_position),
                    // Retention has deleted the file.
                    Err(_) if !period.path.exists() => {},
                    Err(error) => outcome = Err(purge_error(&period.path, &error)),
                }
            }
        }
        outcome?;

        if shared.purge.files_position.fetch_max(position, SeqCst) < position {
            // A lost or partial write only repeats the check after the next start.
            drop(fs::write(position_file, position.to_string()));
        }
        Ok(())
    }

    /// Flushes one slot at a time, so that the writer acknowledges reports in between.
    fn retire_journals(&self, table: &Table) -> io::Result<()> {
        self.settle();
        let mut old_journals = table.folder.names()?;
        old_journals.retain(|name| name.ends_with(JOURNAL_SUFFIX));

        // Until the first flush rotates the journal, a slot that was empty can get records in it.
        for slot_index in (0..SLOTS).chain(0..SLOTS) {
            let mut head = table.head.write();
            let slot = head.slots.get_mut(slot_index).filter(|slot| {
                slot.first_journal.is_some_and(|first_journal| {
                    old_journals.contains(&format!("{first_journal}{JOURNAL_SUFFIX}"))
                })
            });
            if let Some(slot) = slot {
                slot.flush_at = Some(0);
                drop(head);
                self.settle();
            }
        }

        self.settle();
        if table
            .folder
            .names()?
            .iter()
            .any(|name| old_journals.contains(name))
        {
            let folder = table.folder.path.display();
            return Err(io::Error::other(format!(
                "cannot flush the journals in {folder}"
            )));
        }
        Ok(())
    }
}

impl Inherited {
    /// Applies the erasures after position `after_position` to the copy of a file in the directory `root`.
    /// Returns whether the copy has changed.
    pub fn purge_copy(
        &self,
        root: &Path,
        file: &FilePath,
        after_position: u64,
    ) -> io::Result<bool> {
        let shared = Shared::new(self.config().clone(), self.environment());
        let purge = Purge::new(&shared, after_position, &|| false);
        let path = file.resolve(root);
        let changed = purge
            .first_unpurged_erasure(file.part, &path)
            .and_then(|first_unpurged| {
                if first_unpurged.is_some() {
                    purge.rewrite(file.part, &path)?;
                    Partition::checkpoint(&path)?;
                }
                Ok(first_unpurged.is_some())
            });
        changed.map_err(io::Error::other)
    }
}

struct Purge<'a> {
    shared: &'a Shared,
    /// In log order. Incomplete if there are more than [`LOOKUPS_MAX`].
    erasures: Vec<Erasure>,
    is_cancelled: &'a dyn Fn() -> bool,
}

impl<'a> Purge<'a> {
    fn new(shared: &'a Shared, after_position: u64, is_cancelled: &'a dyn Fn() -> bool) -> Self {
        let erasures = shared
            .erasures
            .read()
            .after(after_position)
            .take(LOOKUPS_MAX + 1)
            .cloned()
            .collect();
        Self {
            shared,
            erasures,
            is_cancelled,
        }
    }

    /// Returns the position in the erasure log up to which the file has no erased records.
    fn purge_file(&self, part: Part, period: &Period) -> Result<u64, FileError> {
        let progress = self.shared.erasures.read().progress();
        if period.is_set_aside && progress.purged >= progress.recorded {
            // The file was damaged after its last purge.
            return Ok(progress.purged);
        }
        let first_unpurged = self.first_unpurged_erasure(part, &period.path)?;

        // A flush that began before midnight still writes to yesterday's file.
        let is_open = self.shared.environment.now().millis() < period.end_day * DAY + WINDOW;
        let open_table = self.shared.table(part).filter(|_| is_open);
        let _rollup_guard =
            matches!(part, Part::Samples | Part::Hourly).then(|| self.shared.rollup_lock.lock());
        let _flush_guard = open_table.map(|open_table| open_table.flush_lock.lock());

        let mut position = u64::MAX;
        if let Some(first_unpurged) = first_unpurged {
            if open_table.is_some() && fs::metadata(&period.path)?.len() > OPEN_FILE_BYTES_MAX {
                position = first_unpurged - 1;
            } else {
                // A rollback does not shrink the write-ahead log.
                self.rewrite(part, &period.path)
                    .inspect_err(|_| drop(Partition::checkpoint(&period.path)))?;
            }
        }

        // Unconditional, because a reader may have blocked the checkpoint of the previous purge.
        let is_checkpointed = Partition::checkpoint(&period.path)?;
        Ok(if is_checkpointed { position } else { 0 })
    }

    /// Returns the number of the first erasure that has records in the file.
    fn first_unpurged_erasure(&self, part: Part, path: &Path) -> Result<Option<u64>, FileError> {
        let file = open(path)?;
        if self.erasures.len() > LOOKUPS_MAX {
            return self.scan(part, &file);
        }

        let mut dictionary = file.dictionary.clone();
        for erasure in &self.erasures {
            self.ensure_running()?;
            let device = erasure.device.as_str();
            let cutoff_of = |name: &str| {
                if name == device {
                    erasure.cutoff.millis()
                } else {
                    0
                }
            };

            let mut has_erased_data = false;
            for ids in row_ids(part, Key::for_device(device)) {
                file.rows(ids, |_, row| {
                    has_erased_data |=
                        erase_row(part, row, &mut dictionary, cutoff_of).as_deref() != Some(row);
                })?;
            }
            if has_erased_data {
                return Ok(Some(erasure.number));
            }
        }
        Ok(None)
    }

    /// Like [`Self::first_unpurged_erasure`], at a cost that does not depend on the number of erasures.
    fn scan(&self, part: Part, file: &Partition) -> Result<Option<u64>, FileError> {
        let mut dictionary = file.dictionary.clone();
        let cutoff_of = |device: &str| self.shared.cutoff(device).millis();
        let mut first_unpurged = None::<u64>;

        for ids in id_batches() {
            self.ensure_running()?;
            file.rows(ids, |_, row| {
                if erase_row(part, row, &mut dictionary, cutoff_of).as_deref() != Some(row) {
                    let log = self.shared.erasures.read();
                    let erasure = Row::decode(row).and_then(|row| log.latest(row.device));
                    // A corrupt row can belong to any erasure.
                    let number = erasure.map_or(1, |erasure| erasure.number);
                    first_unpurged = Some(
                        first_unpurged.map_or(number, |first_unpurged| first_unpurged.min(number)),
                    );
                }
            })?;
        }
        Ok(first_unpurged)
    }

    /// Rewrites a file in one transaction.
    fn rewrite(&self, part: Part, path: &Path) -> Result<(), FileError> {
        let Shared {
            config,
            environment,
            ..
        } = self.shared;
        // New reports, and the archive's copy of a file, need space at the same time.
        let margin_bytes = config.free_bytes_min / 4;
        config.check_space(
            environment.as_ref(),
            2 * fs::metadata(path)?.len() + margin_bytes,
        )?;

        let mut target = Partition::begin_rewrite(path)?;
        let source = open(path)?;
        let cutoff_of = |device: &str| self.shared.cutoff(device).millis();

        for ids in id_batches() {
            self.ensure_running()?;
            config.check_space(environment.as_ref(), margin_bytes)?;
            let mut result = Ok(());
            source.rows(ids, |id, row| {
                if result.is_ok()
                    && let Some(row) = erase_row(part, row, &mut target.dictionary, cutoff_of)
                {
                    result = target.put(id, &row);
                }
            })?;
            result?;
        }

        drop(source);
        target.commit_rewrite()
    }

    fn ensure_running(&self) -> io::Result<()> {
        if (self.is_cancelled)() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        Ok(())
    }
}

/// Splits all row IDs into inclusive ranges.
fn id_batches() -> impl Iterator<Item = (i64, i64)> {
    (0..=(i64::MAX >> STEP_BITS)).map(|step| {
        let first = step << STEP_BITS;
        (first, first | ((1 << STEP_BITS) - 1))
    })
}

fn open(path: &Path) -> Result<Partition, FileError> {
    Partition::open_for_read(path)?.ok_or_else(|| io::Error::from(io::ErrorKind::NotFound).into())
}

/// Lists the inclusive ID ranges that can have rows of a key.
fn row_ids(part: Part, key: Key) -> Vec<(i64, i64)> {
    if part == Part::Hourly {
        return (0..DAYS_PER_MONTH_MAX)
            .map(|day| key.hourly_ids(day))
            .collect();
    }
    let keys = KeyRange::single(key);
    (0..WINDOWS_PER_DAY)
        .map(|window| keys.chunk_ids(window))
        .collect()
}

/// Returns the row without its erased records, or `None` if nothing remains.
///
/// A corrupt row can belong to any device. It becomes an empty row, which queries still report as
/// damage.
fn erase_row(
    part: Part,
    bytes: &[u8],
    dictionary: &mut Dictionary,
    cutoff: impl Fn(&str) -> u64,
) -> Option<Vec<u8>> {
    let Some(row) = Row::decode(bytes) else {
        return Some(Vec::new());
    };
    let cutoff = cutoff(row.device);
    if cutoff == 0 {
        return Some(bytes.to_vec());
    }

    let body = match part {
        Part::Samples => chunk::erase(row.body, dictionary, cutoff)?,
        Part::Hourly => hourly::erase(row.body, dictionary, cutoff)?,
        Part::Changes | Part::Events => {
            let retained_records =
                Record::decode_all(row.body).filter(|record| record.received >= cutoff);
            Record::encode_all(&retained_records.collect::<Vec<_>>())
        },
    };
    (!body.is_empty()).then(|| Row { body: &body, ..row }.encode())
}

fn purge_error(path: &Path, error: &FileError) -> io::Error {
    let hint = if error.is_corruption() {
        ": repair or delete the file"
    } else {
        ""
    };
    io::Error::other(format!("{}: {error}{hint}", path.display()))
}
