//! Row storage in sled. Only this module uses sled, and only [`Rows::sync_all`] flushes it.
//!
//! A key is shard (u16, big endian), table (u8), key. Table 0 holds the shard's progress. Each
//! value is checksummed with its key. In sled 0.34, `apply_batch` leaks memory and `flush` does not
//! fsync, so this module inserts row by row and fsyncs the data file itself.
//!
//! After a rejected write, sled stops until it is reopened, and threads waiting for that write can
//! hang forever. Writes therefore check [`Rows::is_stalled`] first, and flushes run on a separate
//! thread.

use std::{
    collections::BTreeSet,
    fs::File,
    io,
    ops::Bound,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::Duration,
};

use parking_lot::Mutex;
use umbel_core::ids::ShardId;

use super::blobs::LargePages;
use crate::{
    codec,
    space::{DiskSpace, is_disk_unwritable},
};

/// Table number of the shard's progress record.
pub(super) const PROGRESS_TABLE: u8 = 0;

/// Bytes of shard and table in front of a key.
const PREFIX_BYTES: usize = 3;

/// Interval of sled's background thread, which alone compacts half-empty segments. Its flushes do
/// not guarantee durability.
const SLED_FLUSH_INTERVAL_MS: u64 = 3_000;

/// Bytes read or written for each access that sled's cache must count. See [`Rows::charge_cache`].
const BYTES_PER_ACCESS: usize = 1 << 10;
/// Accesses after which a partition of sled's cache evicts pages.
const ACCESSES_PER_EVICTION: usize = 64;

/// Scratch tree of at most 64 MiB, used to exhaust the free space inside sled's file.
const SCRATCH_TREE: &[u8] = b"filler";
const SCRATCH_ROW_BYTES: usize = 4 << 10;
const SCRATCH_ROWS: u32 = 16 << 10;

/// Timeout for closing sled, which flushes its buffers.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for closing a stalled sled, which has nothing to write.
const STALLED_CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval of the stall check while waiting for a flush.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Limits the memory of a rewrite that falls behind the writes.
const CHANGED_KEYS_MAX: usize = 1 << 20;

/// A failed row read or write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RowError {
    /// The row is corrupt.
    Record(String),
    /// The disk is full.
    Full,
    /// sled failed.
    Store(String),
}

impl From<sled::Error> for RowError {
    fn from(error: sled::Error) -> Self {
        match error {
            sled::Error::Io(error) if is_disk_unwritable(&error) => Self::Full,
            other @ (sled::Error::Io(_)
            | sled::Error::CollectionNotFound(_)
            | sled::Error::Unsupported(_)
            | sled::Error::ReportableBug(_)
            | sled::Error::Corruption { .. }) => Self::Store(other.to_string()),
        }
    }
}

impl From<io::Error> for RowError {
    fn from(error: io::Error) -> Self {
        if is_disk_unwritable(&error) {
            Self::Full
        } else {
            Self::Store(error.to_string())
        }
    }
}

/// The whole key of a row.
pub(super) fn row_key(shard: ShardId, table: u8, key: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + key.len());
    bytes.extend_from_slice(&shard.0.to_be_bytes());
    bytes.push(table);
    bytes.extend_from_slice(key);
    bytes
}

/// Table and key of a whole key.
pub(super) fn split_row_key(row_key: &[u8]) -> (u8, &[u8]) {
    match row_key {
        [_, _, table, key @ ..] => (*table, key),
        _ => (PROGRESS_TABLE, &[]),
    }
}

/// A row found by a scan: its whole key and its value.
pub(super) type Row = (Vec<u8>, Vec<u8>);

/// The open store.
pub(super) struct Rows {
    /// Taken when it is closed.
    db: Option<sled::Db>,
    /// Exposes sled's background errors.
    config: sled::Config,
    dir: PathBuf,
    large_pages: LargePages,
    space: Arc<DiskSpace>,
    /// A blob file write was rejected, and sled is still waiting for it.
    is_stuck: AtomicBool,
    /// The keys that a running rewrite must copy again.
    changed_keys: Mutex<Option<BTreeSet<Vec<u8>>>>,
}

impl Rows {
    pub(super) fn open(
        dir: &Path,
        cache_bytes: u64,
        space: &Arc<DiskSpace>,
    ) -> Result<Self, RowError> {
        let config = sled::Config::new()
            .path(dir)
            .cache_capacity(cache_bytes)
            .flush_every_ms(Some(SLED_FLUSH_INTERVAL_MS));
        let db = config.open()?;
        db.drop_tree(SCRATCH_TREE)?;
        Ok(Self {
            db: Some(db),
            config,
            dir: dir.to_owned(),
            large_pages: LargePages::new(dir),
            space: Arc::clone(space),
            is_stuck: AtomicBool::new(false),
            changed_keys: Mutex::new(None),
        })
    }

    /// Returns `true` after a rejected write, including a background one. Writes fail until the
    /// store is reopened.
    pub(super) fn is_stalled(&self) -> bool {
        if self.is_stuck.load(Ordering::Relaxed) {
            return true;
        }
        match self.config.global_error() {
            Err(sled::Error::Io(error)) if is_disk_unwritable(&error) => {
                self.space.record_rejected_write(&error);
                self.is_stuck.store(true, Ordering::Relaxed);
                true
            },
            _ => false,
        }
    }

    fn db(&self) -> Result<&sled::Db, RowError> {
        self.db.as_ref().ok_or(RowError::Full)
    }

    pub(super) fn track_changes(&self, is_enabled: bool) {
        *self.changed_keys.lock() = is_enabled.then(BTreeSet::new);
    }

    /// Returns the keys that have changed since the last call. Fails if any can be missing.
    pub(super) fn take_changes(&self) -> Result<BTreeSet<Vec<u8>>, RowError> {
        let keys = self.changed_keys.lock().as_mut().map(std::mem::take);
        keys.ok_or_else(|| {
            RowError::Store("too many rows changed, or the store was reopened".to_owned())
        })
    }

    /// Must follow the write, so that a rewrite that takes the key reads the new value.
    fn record_change(&self, row_key: &[u8]) {
        let mut changed_keys = self.changed_keys.lock();
        changed_keys.take_if(|keys| keys.len() >= CHANGED_KEYS_MAX);
        if let Some(keys) = changed_keys.as_mut() {
            keys.insert(row_key.to_vec());
        }
    }

    /// Calls sled for a change.
    fn change<T>(
        &self,
        row_key: &[u8],
        call: impl FnOnce(&sled::Db) -> sled::Result<T>,
    ) -> Result<(), RowError> {
        if self.is_stalled() {
            return Err(RowError::Full);
        }

        let outcome = call(self.db()?);
        self.record_change(row_key);
        match outcome {
            Ok(_previous) => Ok(()),
            Err(error) => {
                let row_error = RowError::from(error);
                if row_error == RowError::Full && !self.is_stalled() {
                    self.space
                        .record_rejected_write(&"not enough disk space for a large page");
                    self.is_stuck.store(true, Ordering::Relaxed);
                    self.force_global_error();
                }
                Err(row_error)
            },
        }
    }

    /// Forces sled into its error state. sled does not record a rejected blob write, so waiters
    /// would hang forever. It does record a failure to grow its main file, so this grows the file
    /// while the disk is full.
    fn force_global_error(&self) {
        let (Some(db), config) = (self.db.clone(), self.config.clone()) else {
            return;
        };

        let space = Arc::clone(&self.space);
        let builder = thread::Builder::new().name("state-stuck".to_owned());
        let spawn_result = builder.spawn(move || {
            let Ok(tree) = db.open_tree(SCRATCH_TREE) else {
                return;
            };
            let filler = vec![0; SCRATCH_ROW_BYTES];
            for number in 0..SCRATCH_ROWS {
                let has_room = || number % 256 == 255 && !space.is_exhausted();
                if config.global_error().is_err() || has_room() {
                    break;
                }
                // The error is intended.
                drop(tree.insert(number.to_be_bytes(), filler.as_slice()));
            }
        });

        if let Err(error) = spawn_result {
            tracing::warn!(%error, "cannot start a recovery thread: the state store may take longer to resume");
        }
    }

    pub(super) fn get(&self, row_key: &[u8]) -> Result<Option<Vec<u8>>, RowError> {
        let Some(stored) = self.db()?.get(row_key)? else {
            return Ok(None);
        };
        self.charge_cache(row_key, stored.len())?;
        Ok(Some(verify_row(row_key, &stored)?.to_vec()))
    }

    /// Makes sled evict pages in proportion to the bytes read or written.
    ///
    /// Each of the 256 partitions of sled's cache checks its capacity only on every 64th access,
    /// and a scan accesses each page once. A scan would thus keep 16,384 pages in memory, which is a
    /// gigabyte of large events.
    fn charge_cache(&self, row_key: &[u8], bytes: usize) -> Result<(), RowError> {
        for _ in 0..(bytes / BYTES_PER_ACCESS).min(ACCESSES_PER_EVICTION) {
            self.db()?.contains_key(row_key)?;
        }
        Ok(())
    }

    pub(super) fn put(&self, row_key: &[u8], value: &[u8]) -> Result<(), RowError> {
        self.change(row_key, |db| {
            db.insert(row_key, codec::add_checksum(row_key, value))
        })?;
        self.charge_cache(row_key, value.len())
    }

    /// Writes raw bytes to simulate corruption.
    #[cfg(test)]
    pub(super) fn put_raw(&self, row_key: &[u8], bytes: &[u8]) {
        let db = self.db().expect("open");
        db.insert(row_key, bytes).expect("inserted");
    }

    pub(super) fn remove(&self, row_key: &[u8]) -> Result<(), RowError> {
        self.change(row_key, |db| db.remove(row_key))
    }

    /// Up to `limit` rows whose whole key begins with `prefix` and is greater than `after`.
    pub(super) fn scan(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, RowError> {
        let mut rows = Vec::new();
        for row in self.range(prefix, after)?.take(limit) {
            let (key, stored) = row?;
            self.charge_cache(&key, stored.len())?;
            let value = verify_row(&key, &stored)?.to_vec();
            rows.push((key.to_vec(), value));
        }
        Ok(rows)
    }

    /// Scans keys only, without verifying values.
    pub(super) fn keys(&self, prefix: &[u8], limit: usize) -> Result<Vec<Vec<u8>>, RowError> {
        let keys = self.range(prefix, None)?.take(limit);
        keys.map(|row| row.map(|(key, _)| key.to_vec()).map_err(RowError::from))
            .collect()
    }

    fn range<'a>(
        &self,
        prefix: &'a [u8],
        after: Option<&[u8]>,
    ) -> Result<impl Iterator<Item = sled::Result<(sled::IVec, sled::IVec)>> + use<'a>, RowError>
    {
        let start = match after {
            Some(after) if after >= prefix => Bound::Excluded(after.to_vec()),
            Some(_) | None => Bound::Included(prefix.to_vec()),
        };
        let rows = self.db()?.range::<Vec<u8>, _>((start, Bound::Unbounded));
        Ok(rows.take_while(move |row| {
            row.as_ref()
                .map_or(true, |(key, _)| key.starts_with(prefix))
        }))
    }

    /// Syncs new blob files if that is cheap. Otherwise a power cut could keep a pointer to a blob
    /// but lose its contents, which forces a rebuild.
    pub(super) fn sync_large_pages_if_due(&self) -> Result<(), RowError> {
        if self.large_pages.is_due() {
            self.sync_large_pages()?;
        }
        Ok(())
    }

    fn sync_large_pages(&self) -> Result<(), RowError> {
        self.large_pages
            .sync()
            .map_err(|error| RowError::Store(format!("fsync of large pages: {error}")))
    }

    #[cfg(test)]
    pub(super) fn synced_large_pages(&self) -> usize {
        self.large_pages.synced()
    }

    /// Flushes sled and fsyncs its files, because sled's flush alone is not durable.
    pub(super) fn sync_all(&self) -> Result<(), RowError> {
        self.sync_large_pages()?;
        self.flush()?;
        for path in [self.dir.join("db"), self.dir.clone()] {
            File::open(&path)
                .and_then(|file| file.sync_all())
                .map_err(|error| {
                    RowError::Store(format!("fsync of {}: {error}", path.display()))
                })?;
        }
        Ok(())
    }

    /// Flushes on a separate thread that can be abandoned, because a flush can hang after a
    /// rejected write.
    fn flush(&self) -> Result<(), RowError> {
        let (sender, receiver) = mpsc::sync_channel(1);
        let db = self.db()?.clone();
        let builder = thread::Builder::new().name("state-flush".to_owned());
        builder
            .spawn(move || drop(sender.send(flush(&db))))
            .map_err(|error| RowError::Store(format!("a thread to flush: {error}")))?;

        loop {
            match receiver.recv_timeout(STALL_CHECK_INTERVAL) {
                Ok(result) => return result.map(drop).map_err(RowError::from),
                Err(RecvTimeoutError::Timeout) if self.is_stalled() => return Err(RowError::Full),
                Err(RecvTimeoutError::Timeout) => {},
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(RowError::Store("flushing panicked".to_owned()));
                },
            }
        }
    }

    pub(super) fn size_bytes(&self) -> u64 {
        let size = self.db.as_ref().map(sled::Db::size_on_disk);
        size.and_then(Result::ok).unwrap_or_default()
    }
}

impl Drop for Rows {
    /// Closes sled on a separate thread, because closing can hang like [`Rows::flush`].
    fn drop(&mut self) {
        let is_stalled = self.is_stalled();
        let Some(db) = self.db.take() else { return };

        let (sender, receiver) = mpsc::sync_channel::<()>(1);
        let close_thread = thread::Builder::new().name("state-close".to_owned());
        let close_thread = close_thread.spawn(move || {
            if is_stalled {
                // Wakes the threads blocked on the rejected write, which keep the store open.
                drop(flush(&db));
            }
            drop(db);
            drop(sender);
        });

        let timeout = if is_stalled {
            STALLED_CLOSE_TIMEOUT
        } else {
            CLOSE_TIMEOUT
        };
        if close_thread.is_err() || receiver.recv_timeout(timeout) == Err(RecvTimeoutError::Timeout)
        {
            tracing::warn!(
                "cannot close the state store: unwritten changes will be replayed from the Raft log"
            );
        }
    }
}

/// The only call site of sled's flush.
fn flush(db: &sled::Db) -> sled::Result<usize> {
    db.flush()
}

fn verify_row<'a>(row_key: &[u8], stored: &'a [u8]) -> Result<&'a [u8], RowError> {
    codec::verify_checksum(row_key, stored).map_err(|error| {
        let (table, key) = split_row_key(row_key);
        let key = String::from_utf8_lossy(key).escape_debug().to_string();
        RowError::Record(format!("row {key} of table {table}: {error}"))
    })
}
