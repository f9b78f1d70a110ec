//! The Raft log on disk, of all groups of a node.

use std::{
    fmt, io,
    ops::Range,
    path::PathBuf,
    sync::Arc,
    thread::{Builder, JoinHandle},
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::Mutex;
use raft_engine::env::{DefaultFileSystem, FileSystem};

use super::{
    GroupId, GroupLog, LogError, Meta, OpenError, SyncStats, WriteCallback,
    disk::{Sizes, WriteFailure},
    open,
    queue::{Change, FatalHandler, Shared},
    reader::Reader,
    rewritten::RewriteMarker,
    view::View,
    writer::Writer,
};
use crate::{
    metrics::log as names,
    panic_guard::catch_panic,
    space::{DiskSpace, PROBE_INTERVAL, Probe, WritePurpose, file_system_probe},
};

/// Interval between scans for obsolete files.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(5);

/// How to open a [`Log`].
#[derive(Clone)]
pub struct LogOptions {
    /// Log directory, created if missing. Only one process may use it at a time.
    pub dir: PathBuf,
    /// Free bytes below which [`GroupLog::admit`] refuses.
    pub reserve_bytes: u64,
    /// A log file is closed at this size.
    pub file_bytes: u64,
    /// Groups are asked to purge, and old files rewritten, when the log is larger than this.
    pub purge_bytes: u64,
    /// Returns the size of all snapshots. A purge rewrites them, so while the disk has room, it
    /// waits until the log has half their size. With a fixed limit, its cost would be quadratic.
    pub snapshot_bytes: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// Free space probe. Defaults to the file system of `dir`.
    pub probe: Option<Probe>,
    /// Minimum interval between probes.
    pub probe_interval: Duration,
    /// Shared disk space monitor. Overrides `reserve_bytes`, `probe` and `probe_interval`.
    pub space: Option<Arc<DiskSpace>>,
    /// Called once, with the reason, when a write or sync failed: ends the process with exit code 1 in production.
    pub on_fatal: FatalHandler,
}

impl LogOptions {
    /// The defaults for a directory: 64 MiB reserve, files of 32 MiB, purge beyond 256 MiB.
    pub fn new(dir: impl Into<PathBuf>, on_fatal: FatalHandler) -> Self {
        Self {
            dir: dir.into(),
            reserve_bytes: 64 << 20,
            file_bytes: 32 << 20,
            purge_bytes: 256 << 20,
            snapshot_bytes: Arc::new(|| 0),
            probe: None,
            probe_interval: PROBE_INTERVAL,
            space: None,
            on_fatal,
        }
    }
}

impl LogOptions {
    fn space(&self) -> Arc<DiskSpace> {
        if let Some(space) = &self.space {
            return Arc::clone(space);
        }
        let probe = self
            .probe
            .clone()
            .unwrap_or_else(|| file_system_probe(&self.dir));
        Arc::new(DiskSpace::new(
            probe,
            self.reserve_bytes,
            self.probe_interval,
        ))
    }
}

impl fmt::Debug for LogOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogOptions")
            .field("dir", &self.dir)
            .field("reserve_bytes", &self.reserve_bytes)
            .field("file_bytes", &self.file_bytes)
            .field("purge_bytes", &self.purge_bytes)
            .finish_non_exhaustive()
    }
}

/// The Raft log of a node, with group commit across all groups.
///
/// Dropping it flushes the queue and stops the threads.
pub struct Log {
    shared: Arc<Shared>,
    /// Taken when the log is dropped, which ends the thread.
    reader: Option<Reader>,
    purge_requests: Arc<Mutex<Vec<GroupId>>>,
    /// Locked during a clean-up or a rewrite, which must not overlap.
    rewrite_marker: Arc<Mutex<RewriteMarker>>,
    threads: Vec<JoinHandle<()>>,
    is_loss_accepted: bool,
}

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Log")
            .field("space", &self.shared.space)
            .finish_non_exhaustive()
    }
}

impl Log {
    /// Opens or creates a log.
    pub fn open(options: &LogOptions) -> Result<Self, OpenError> {
        Self::open_on(options, &Arc::new(DefaultFileSystem))
    }

    /// Opens the log on a custom file system, for tests.
    pub(super) fn open_on<F: FileSystem + 'static>(
        options: &LogOptions,
        file_system: &Arc<F>,
    ) -> Result<Self, OpenError> {
        let sizes = Sizes {
            file_bytes: options.file_bytes,
            purge_bytes: options.purge_bytes,
        };
        let space = options.space();
        let recovered = open::recover(&options.dir, sizes, file_system, &space)?;
        let on_fatal = Arc::clone(&options.on_fatal);
        let shared = Arc::new(Shared::new(
            recovered.disk,
            space,
            recovered.views,
            on_fatal,
        ));
        let purge_requests = Arc::new(Mutex::new(Vec::new()));

        let writer = Writer::new(
            Arc::clone(&shared),
            recovered.high_water,
            recovered.flush_number,
            recovered.truncations,
        );
        let rewrite_marker = Arc::new(Mutex::new(recovered.rewrite_marker));
        let marker = Arc::clone(&rewrite_marker);
        let writer_shared = Arc::clone(&shared);
        let cleaner_shared = Arc::clone(&shared);
        let cleaner_requests = Arc::clone(&purge_requests);
        let snapshot_bytes = Arc::clone(&options.snapshot_bytes);

        let start_threads = || -> io::Result<(Reader, Vec<JoinHandle<()>>)> {
            let (reader, reader_thread) = Reader::start(Arc::clone(&shared))?;
            let writer_thread = Builder::new()
                .name("log-writer".to_owned())
                .spawn(move || fail_on_panic(&writer_shared, || writer.run()))?;
            let cleaner_thread =
                Builder::new()
                    .name("log-cleaner".to_owned())
                    .spawn(move || {
                        fail_on_panic(&cleaner_shared, || {
                            clean_up_until_stopped(
                                &cleaner_shared,
                                &cleaner_requests,
                                &marker,
                                &*snapshot_bytes,
                            );
                        });
                    })?;
            Ok((reader, vec![reader_thread, writer_thread, cleaner_thread]))
        };

        let (reader, threads) = start_threads().map_err(|source| OpenError::Io {
            path: options.dir.clone(),
            source,
        })?;
        Ok(Self {
            shared,
            reader: Some(reader),
            purge_requests,
            rewrite_marker,
            threads,
            is_loss_accepted: recovered.is_loss_accepted,
        })
    }

    pub fn space(&self) -> &Arc<DiskSpace> {
        &self.shared.space
    }

    /// Bytes on disk.
    pub fn size_bytes(&self) -> u64 {
        self.shared.disk.size_bytes()
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        self.shared.stop();
        self.reader = None;

        let current_thread = std::thread::current().id();
        for thread in self.threads.drain(..) {
            // The last reference may be dropped in a callback on the writer thread.
            if thread.thread().id() != current_thread && thread.join().is_err() {
                tracing::error!("a Raft log thread panicked");
            }
        }

        if self.shared.check_not_failed().is_err() {
            // Closing the engine would sync, and a sync after a failed one cannot be trusted.
            let _forgotten = std::mem::ManuallyDrop::new(Arc::clone(&self.shared));
        }
    }
}

/// Fails the log if `run` panics, because requests would otherwise hang.
fn fail_on_panic(shared: &Shared, run: impl FnOnce()) {
    if let Err(reason) = catch_panic("a thread of the log", run) {
        shared.fail(&reason);
    }
}

fn clean_up_until_stopped(
    shared: &Shared,
    purge_requests: &Mutex<Vec<GroupId>>,
    marker: &Mutex<RewriteMarker>,
    snapshot_bytes: &dyn Fn() -> u64,
) {
    while !shared.is_stopping() {
        // A clean-up that fails half-way forgets which groups were removed.
        if !shared.space.admits(WritePurpose::Maintenance) {
            shared.wait_for_stop(CLEANUP_INTERVAL);
            continue;
        }

        let mut marker_guard = marker.lock();
        if shared.check_not_failed().is_err() {
            return;
        }
        let allowance = snapshot_bytes() / 2;
        let may_grow = shared.disk.size_bytes() < allowance && shared.space.has_spare(allowance);
        let outcome = if may_grow {
            Ok(Vec::new())
        } else {
            shared.disk.clean_up()
        };
        match outcome {
            Ok(groups) => {
                *purge_requests.lock() = groups;
                if let Err(error) = marker_guard.record() {
                    // The previous record is still a valid lower bound.
                    tracing::warn!(%error, "cannot record which Raft log files compaction rewrote");
                }
            },
            Err(WriteFailure::Full) => {
                tracing::warn!("cannot compact the Raft log: the disk is full");
            },
            Err(WriteFailure::Fatal(reason)) => return shared.fail(&reason),
        }
        drop(marker_guard);

        names::record_size(shared.disk.size_bytes());
        shared.wait_for_stop(CLEANUP_INTERVAL);
    }
}

impl GroupLog for Log {
    fn is_loss_accepted(&self) -> bool {
        self.is_loss_accepted
    }

    fn range(&self, group: GroupId) -> Range<u64> {
        self.shared
            .with_view(group, View::range)
            .unwrap_or_default()
    }

    fn read(
        &self,
        group: GroupId,
        range: Range<u64>,
        bytes_max: usize,
    ) -> Result<Vec<(u64, Bytes)>, LogError> {
        let split = self
            .shared
            .with_view(group, |view| view.read(range.clone()));
        let Some((disk_range, recent_entries)) = split else {
            return Ok(Vec::new());
        };

        let disk_count = disk_range.end - disk_range.start;
        let mut entries = Vec::new();
        if disk_count > 0 {
            let Some(reader) = &self.reader else {
                return Ok(Vec::new());
            };
            // A rewrite moves each entry twice, and can delete a file during the read.
            let fetch = || reader.fetch(group, disk_range.clone(), bytes_max);
            entries = fetch()
                .or_else(|_moved| fetch())
                .or_else(|_moved| fetch())
                .map_err(|detail| LogError::Damaged { group, detail })?;
            if (entries.len() as u64) < disk_count {
                return Ok(entries);
            }
        }

        let mut total_bytes: usize = entries.iter().map(|(_, data)| data.len()).sum();
        for (index, data) in recent_entries {
            if !entries.is_empty() && total_bytes + data.len() > bytes_max {
                break;
            }
            total_bytes += data.len();
            entries.push((index, data));
        }
        Ok(entries)
    }

    fn append(&self, group: GroupId, entries: Vec<(u64, Bytes)>, callback: WriteCallback) {
        self.shared
            .request(group, Change::Append(entries), callback);
    }

    fn truncate(&self, group: GroupId, from_index: u64, callback: WriteCallback) {
        self.shared
            .request(group, Change::Truncate(from_index), callback);
    }

    fn purge(&self, group: GroupId, last_index: u64, purge_meta: Bytes, callback: WriteCallback) {
        self.shared
            .request(group, Change::Purge(last_index, purge_meta), callback);
    }

    fn meta(&self, group: GroupId, key: Meta) -> Option<Bytes> {
        self.shared
            .with_view(group, |view| view.meta(key))
            .flatten()
    }

    fn set_meta(&self, group: GroupId, key: Meta, value: Bytes, callback: WriteCallback) {
        self.shared
            .request(group, Change::Meta(key, value), callback);
    }

    fn remove(&self, group: GroupId, callback: WriteCallback) {
        self.shared.request(group, Change::Remove, callback);
    }

    fn observe_commit(&self, latency: Duration) {
        self.shared.observe_commit(latency);
    }

    fn admits(&self, purpose: WritePurpose) -> Result<(), LogError> {
        self.shared.check_not_failed()?;
        if self.shared.space.admits(purpose) {
            Ok(())
        } else {
            Err(LogError::Full)
        }
    }

    fn sync_stats(&self) -> SyncStats {
        self.shared.sync_monitor.stats(Instant::now())
    }

    fn rewrite(&self) -> Result<(), LogError> {
        let mut marker = self.rewrite_marker.lock();
        self.shared.check_not_failed()?;
        if !self.shared.space.has_spare(self.size_bytes()) {
            return Err(LogError::Full);
        }

        match self.shared.disk.rewrite(&self.shared.write_lock) {
            Ok(()) => {},
            Err(WriteFailure::Full) => return Err(LogError::Full),
            Err(WriteFailure::Fatal(reason)) => {
                self.shared.fail(&reason);
                return Err(LogError::Failed(reason));
            },
        }
        if let Err(error) = marker.record() {
            // The next clean-up retries.
            tracing::warn!(%error, "cannot record the rewritten Raft log files");
        }
        Ok(())
    }

    fn groups_to_purge(&self) -> Vec<GroupId> {
        self.purge_requests.lock().clone()
    }
}
