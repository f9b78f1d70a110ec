//! Thin wrapper that isolates the workspace from raft-engine.
//!
//! raft-engine panics when a sync fails (`LogFileWriter::sync` unwraps `fdatasync`) and can panic
//! on a log with a gap. Calls therefore run under `catch_unwind`, and a panic is a fatal error for
//! the node.

use std::{fs::File, ops::Range, path::Path, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use raft_engine::{
    Command, Config, Engine, Error as EngineError, LogBatch, ReadableSize, RecoveryMode,
    env::FileSystem, internals::LogQueue,
};

use super::{
    GroupId,
    entry::{Entries, Entry},
    files::file_sizes,
};
use crate::{crash, panic_guard::catch_panic, space::is_disk_unwritable};

/// Every write is synced, except in the build with a planted bug for the chaos tests.
const SYNC: bool = !cfg!(feature = "plant-ack-early");

/// Region of the node's own values; groups use the numbers from 2 on.
pub(super) const NODE_REGION: u64 = 1;

/// Maps a group to its raft-engine region. The two highest group IDs are invalid because they wrap
/// to reserved regions.
pub(super) fn region_of(group: GroupId) -> u64 {
    debug_assert!(group.0 < u64::MAX - 1, "this group cannot be found again");
    group.0.wrapping_add(2)
}

/// The group of a region.
pub(super) fn group_of(region: u64) -> GroupId {
    GroupId(region.wrapping_sub(2))
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum WriteFailure {
    /// The disk is full. No part of the batch was written.
    Full,
    /// The batch may or may not be on disk. The node must stop.
    Fatal(String),
}

/// One write to disk: the changes of many groups, in order.
#[derive(Default)]
pub(super) struct Batch {
    inner: LogBatch,
    pub(super) entry_count: u64,
}

impl Batch {
    pub(super) fn append(
        &mut self,
        group: GroupId,
        entries: Vec<(u64, Bytes)>,
    ) -> Result<(), String> {
        self.entry_count += entries.len() as u64;
        let entries: Vec<_> = entries
            .into_iter()
            .map(|(index, data)| Entry::new(index, data))
            .collect();
        self.inner
            .add_entries::<Entries>(region_of(group), &entries)
            .map_err(|error| error.to_string())
    }

    /// Removes the entries below `index`.
    pub(super) fn compact(&mut self, group: GroupId, index: u64) {
        self.inner
            .add_command(region_of(group), Command::Compact { index });
    }

    pub(super) fn clean(&mut self, group: GroupId) {
        self.inner.add_command(region_of(group), Command::Clean);
    }

    pub(super) fn put(&mut self, region: u64, key: u8, value: &[u8]) -> Result<(), String> {
        self.inner
            .put(region, vec![key], value.to_vec())
            .map_err(|error| error.to_string())
    }
}

/// Storage backend of the log.
pub(super) trait Disk: Send + Sync {
    /// Writes a batch and syncs it; returns bytes written.
    fn write(&self, batch: &mut Batch) -> Result<usize, WriteFailure>;
    /// Indexes of a group's entries.
    fn span(&self, group: GroupId) -> Range<u64>;
    fn value(&self, region: u64, key: u8) -> Option<Vec<u8>>;
    /// Reads an existing range up to `bytes_max`, but at least one entry.
    fn fetch(
        &self,
        group: GroupId,
        range: Range<u64>,
        bytes_max: usize,
    ) -> Result<Vec<(u64, Bytes)>, String>;
    /// Lists the groups that have data.
    fn groups(&self) -> Vec<GroupId>;
    /// Deletes obsolete files and returns the groups that still pin old ones.
    fn clean_up(&self) -> Result<Vec<GroupId>, WriteFailure>;
    /// Moves the live data to new files and deletes the old ones. Must not overlap with
    /// [`Disk::clean_up`]. Every [`Disk::write`] must hold `write_lock`.
    fn rewrite(&self, write_lock: &Mutex<()>) -> Result<(), WriteFailure>;
    /// Bytes on disk.
    fn size_bytes(&self) -> u64;
}

/// Sizes of the engine's files.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sizes {
    pub(super) file_bytes: u64,
    pub(super) purge_bytes: u64,
}

/// Opens the engine. With `is_strict`, any corruption is an error. Otherwise a corrupt tail is
/// truncated.
pub(super) fn open<F: FileSystem + 'static>(
    dir: &str,
    sizes: Sizes,
    file_system: Arc<F>,
    is_strict: bool,
) -> Result<Box<dyn Disk>, String> {
    let recovery_mode = if is_strict {
        RecoveryMode::AbsoluteConsistency
    } else {
        RecoveryMode::TolerateTailCorruption
    };
    let config = Config {
        dir: dir.to_owned(),
        recovery_mode,
        // one thread replays in file order; a log of this size takes well below a second
        recovery_threads: 1,
        target_file_size: ReadableSize(sizes.file_bytes),
        purge_threshold: ReadableSize(sizes.purge_bytes.max(sizes.file_bytes)),
        // a recycled file has old batches behind the torn end; fresh ones have zeros
        enable_log_recycle: false,
        ..Config::default()
    };

    let engine = catch_panic("opening the log", || {
        Engine::open_with_file_system(config, file_system)
    })?
    .map_err(|error| error.to_string())?;
    Ok(Box::new(engine))
}

impl<F: FileSystem + 'static> Disk for Engine<F> {
    fn write(&self, batch: &mut Batch) -> Result<usize, WriteFailure> {
        let result = catch_panic("writing the log", || {
            Self::write(self, &mut batch.inner, SYNC)
        })
        .map_err(WriteFailure::Fatal)?;
        result.map_err(failure_of)
    }

    fn span(&self, group: GroupId) -> Range<u64> {
        let region = region_of(group);
        match (self.first_index(region), self.last_index(region)) {
            (Some(first), Some(last)) => first..last + 1,
            _ => 0..0,
        }
    }

    fn value(&self, region: u64, key: u8) -> Option<Vec<u8>> {
        self.get(region, &[key])
    }

    fn fetch(
        &self,
        group: GroupId,
        range: Range<u64>,
        bytes_max: usize,
    ) -> Result<Vec<(u64, Bytes)>, String> {
        let mut entries = Vec::new();
        catch_panic("reading the log", || {
            self.fetch_entries_to::<Entries>(
                region_of(group),
                range.start,
                range.end,
                Some(bytes_max.max(1)),
                &mut entries,
            )
        })?
        .map_err(|error| error.to_string())?;
        Ok(entries
            .into_iter()
            .map(|entry: Entry| (entry.index, entry.data))
            .collect())
    }

    fn groups(&self) -> Vec<GroupId> {
        let regions = self
            .raft_groups()
            .into_iter()
            .filter(|region| *region != NODE_REGION);
        regions.map(group_of).collect()
    }

    fn clean_up(&self) -> Result<Vec<GroupId>, WriteFailure> {
        let regions = catch_panic("purging the log", || self.purge_expired_files())
            .map_err(WriteFailure::Fatal)?
            .map_err(failure_of)?;
        let regions = regions.into_iter().filter(|region| *region != NODE_REGION);
        Ok(regions.map(group_of).collect())
    }

    fn rewrite(&self, write_lock: &Mutex<()>) -> Result<(), WriteFailure> {
        const UNTIL_ROTATED: Option<u64> = Some(1);
        const UNTIL_COPIED: Option<u64> = Some(2);

        let manager = self.purge_manager();
        let outcome = catch_panic("rewriting the log", || {
            // These calls miss a batch that is written but not yet indexed. The writer therefore
            // pauses while they close or delete its files.
            let guard = write_lock.lock();
            let last_file = Some(self.file_span(LogQueue::Append).1);
            manager.must_rewrite_append_queue(last_file, UNTIL_ROTATED);
            drop(guard);

            manager.must_rewrite_append_queue(last_file, UNTIL_COPIED);
            crash::point("log.rewrite.copied");

            let guard = write_lock.lock();
            manager.must_rewrite_append_queue(last_file, None);
            drop(guard);
            manager.must_rewrite_rewrite_queue();
        });

        match outcome {
            Ok(()) => File::open(self.path())
                .and_then(|dir| dir.sync_all())
                .map_err(|error| failure_of(error.into())),
            // The engine unwraps its errors. Only a write that `MonitoredFileSystem` has masked
            // has this form: a failed sync has an OS error code.
            Err(reason)
                if reason.contains("Kind(StorageFull)")
                    || reason.contains("Kind(QuotaExceeded)") =>
            {
                Err(WriteFailure::Full)
            },
            Err(reason) => Err(WriteFailure::Fatal(reason)),
        }
    }

    fn size_bytes(&self) -> u64 {
        // The engine's own number counts each file as full.
        let sizes = file_sizes(Path::new(self.path())).unwrap_or_default();
        sizes.values().sum()
    }
}

/// Classifies an engine error. raft-engine rolls back a partial batch when the disk rejects a
/// write. After any other error the outcome is unknown.
#[expect(
    clippy::needless_pass_by_value,
    reason = "signature required by `map_err`"
)]
fn failure_of(error: EngineError) -> WriteFailure {
    let is_full = if let EngineError::Io(error) = &error {
        is_disk_unwritable(error)
    } else {
        matches!(error, EngineError::TryAgain(_))
    };
    if is_full {
        WriteFailure::Full
    } else {
        WriteFailure::Fatal(error.to_string())
    }
}
