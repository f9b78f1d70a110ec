//! Rows in sled. Nothing else in the workspace names sled's tree, and nothing but [`Rows::durable`] flushes it.
//!
//! A key is shard (u16, big endian), table (u8), key; table 0 holds the shard's progress. A value is sealed under its
//! key. Rules learned from measuring sled 0.34 (its `apply_batch` leaks, its `flush` is no fsync): insert in a loop, and
//! fsync the data file ourselves.
//!
//! After a refused write sled does nothing more until it is opened again, and threads that wait for that write may wait
//! for ever. So [`Rows::is_stalled`] is asked before it is called, and a flush is waited for elsewhere.

use std::{
    fs::File,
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

use umbel_core::ids::ShardId;

use super::blobs::LargePages;
use crate::{
    codec,
    space::{Space, is_refusal},
};

/// Number of the table of the shard's own record.
pub(super) const OWN: u8 = 0;

/// Bytes of shard and table in front of a key.
const PREFIX_BYTES: usize = 3;

/// sled's background thread rewrites half-empty segments, and only it does; it runs this often. Its syncs promise
/// nothing to us.
const BACKGROUND_MS: u64 = 3_000;

/// A tree of its own, and at most 64 MiB in it, for sled to use up what is free in its file.
const FILLER: &[u8] = b"filler";
const FILLER_BYTES: usize = 4 << 10;
const FILLERS: u32 = 16 << 10;

/// How long closing sled may take, which writes out what it holds …
const CLOSE_WITHIN: Duration = Duration::from_secs(30);
/// … and when it has nothing to write, because it stalled.
const LET_GO_WITHIN: Duration = Duration::from_secs(5);
/// How often somebody who waits for a flush looks whether it can still end.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Why a row was not read or written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The row does not have the bytes that were written.
    Record(String),
    /// The disk is full.
    Full,
    /// sled failed.
    Store(String),
}

impl From<sled::Error> for Fault {
    fn from(error: sled::Error) -> Self {
        match error {
            sled::Error::Io(error) if is_refusal(&error) => Self::Full,
            other @ (sled::Error::Io(_)
            | sled::Error::CollectionNotFound(_)
            | sled::Error::Unsupported(_)
            | sled::Error::ReportableBug(_)
            | sled::Error::Corruption { .. }) => Self::Store(other.to_string()),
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
pub(super) fn split(row_key: &[u8]) -> (u8, &[u8]) {
    match row_key {
        [_, _, table, key @ ..] => (*table, key),
        _ => (OWN, &[]),
    }
}

/// A row found by a scan: its whole key and its value.
pub(super) type Row = (Vec<u8>, Vec<u8>);

/// The open store.
pub(super) struct Rows {
    /// Taken when it is closed.
    db: Option<sled::Db>,
    /// Knows of failures in the background.
    config: sled::Config,
    dir: PathBuf,
    large: LargePages,
    space: Arc<Space>,
    /// A file for a large page was refused, and sled waits for it.
    is_stuck: AtomicBool,
}

impl Rows {
    pub(super) fn open(dir: &Path, cache_bytes: u64, space: &Arc<Space>) -> Result<Self, Fault> {
        let config = sled::Config::new()
            .path(dir)
            .cache_capacity(cache_bytes)
            .flush_every_ms(Some(BACKGROUND_MS));
        let db = config.open()?;
        db.drop_tree(FILLER)?;
        Ok(Self {
            db: Some(db),
            config,
            dir: dir.to_owned(),
            large: LargePages::new(dir),
            space: Arc::clone(space),
            is_stuck: AtomicBool::new(false),
        })
    }

    /// Whether a write was refused, maybe in the background: from then on nothing is written, until the store is opened
    /// again.
    pub(super) fn is_stalled(&self) -> bool {
        if self.is_stuck.load(Ordering::Relaxed) {
            return true;
        }
        match self.config.global_error() {
            Err(sled::Error::Io(error)) if is_refusal(&error) => {
                self.space.note_refusal(&error);
                self.is_stuck.store(true, Ordering::Relaxed);
                true
            },
            _ => false,
        }
    }

    fn db(&self) -> Result<&sled::Db, Fault> {
        self.db.as_ref().ok_or(Fault::Full)
    }

    /// Calls sled for a change.
    fn change<T>(&self, call: impl FnOnce(&sled::Db) -> sled::Result<T>) -> Result<(), Fault> {
        if self.is_stalled() {
            return Err(Fault::Full);
        }
        match call(self.db()?) {
            Ok(_before) => Ok(()),
            Err(error) => {
                let fault = Fault::from(error);
                if fault == Fault::Full && !self.is_stalled() {
                    self.space
                        .note_refusal(&"not enough disk space for a large page");
                    self.is_stuck.store(true, Ordering::Relaxed);
                    self.provoke();
                }
                Err(fault)
            },
        }
    }

    /// sled forgets to note that the file of a large page was refused, and everybody would wait for it for ever. It notes
    /// when its main file cannot grow: so it is made to grow, now that there is no room.
    fn provoke(&self) {
        let (Some(db), config) = (self.db.clone(), self.config.clone()) else {
            return;
        };
        let space = Arc::clone(&self.space);
        let provoking = thread::Builder::new().name("state-stuck".to_owned());
        let started = provoking.spawn(move || {
            let Ok(tree) = db.open_tree(FILLER) else {
                return;
            };
            let filler = vec![0; FILLER_BYTES];
            for number in 0..FILLERS {
                let has_room = || number % 256 == 255 && !space.is_exhausted();
                if config.global_error().is_err() || has_room() {
                    break;
                }
                // An error is what this is for.
                drop(tree.insert(number.to_be_bytes(), filler.as_slice()));
            }
        });
        if let Err(error) = started {
            tracing::warn!(%error, "cannot start a recovery thread: the state store may take longer to resume");
        }
    }

    pub(super) fn get(&self, row_key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        let Some(sealed) = self.db()?.get(row_key)? else {
            return Ok(None);
        };
        Ok(Some(unseal(row_key, &sealed)?.to_vec()))
    }

    pub(super) fn put(&self, row_key: &[u8], value: &[u8]) -> Result<(), Fault> {
        self.change(|db| db.insert(row_key, codec::seal(row_key, value)))
    }

    /// Writes bytes as they are, to play damage.
    #[cfg(test)]
    pub(super) fn put_raw(&self, row_key: &[u8], bytes: &[u8]) {
        let db = self.db().expect("open");
        db.insert(row_key, bytes).expect("inserted");
    }

    pub(super) fn remove(&self, row_key: &[u8]) -> Result<(), Fault> {
        self.change(|db| db.remove(row_key))
    }

    /// Up to `limit` rows whose whole key begins with `prefix` and is greater than `after`.
    pub(super) fn scan(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, Fault> {
        let mut rows = Vec::new();
        for row in self.range(prefix, after)?.take(limit) {
            let (key, sealed) = row?;
            let value = unseal(&key, &sealed)?.to_vec();
            rows.push((key.to_vec(), value));
        }
        Ok(rows)
    }

    /// The same for keys alone, whatever their values.
    pub(super) fn keys(&self, prefix: &[u8], limit: usize) -> Result<Vec<Vec<u8>>, Fault> {
        let keys = self.range(prefix, None)?.take(limit);
        keys.map(|row| row.map(|(key, _)| key.to_vec()).map_err(Fault::from))
            .collect()
    }

    fn range<'a>(
        &self,
        prefix: &'a [u8],
        after: Option<&[u8]>,
    ) -> Result<impl Iterator<Item = sled::Result<(sled::IVec, sled::IVec)>> + use<'a>, Fault> {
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

    /// Makes the files of large pages durable that are new: before a power cut sled may have written where they are, and
    /// not what they hold. Cheap when there are none.
    pub(super) fn sync_large_pages(&self) -> Result<(), Fault> {
        self.large
            .sync()
            .map_err(|error| Fault::Store(format!("fsync of large pages: {error}")))
    }

    #[cfg(test)]
    pub(super) fn synced_large_pages(&self) -> usize {
        self.large.synced()
    }

    /// Makes everything written durable: sled's own flush does not reach the disk's platter, our fsync does. The only
    /// place that flushes sled.
    pub(super) fn durable(&self) -> Result<(), Fault> {
        self.sync_large_pages()?;
        self.flush()?;
        for path in [self.dir.join("db"), self.dir.clone()] {
            File::open(&path)
                .and_then(|file| file.sync_all())
                .map_err(|error| Fault::Store(format!("fsync of {}: {error}", path.display())))?;
        }
        Ok(())
    }

    /// A flush may wait for ever for a write that was refused, so it has a thread of its own, and whoever asked for it
    /// leaves it behind.
    fn flush(&self) -> Result<(), Fault> {
        let (tell, told) = mpsc::sync_channel(1);
        let db = self.db()?.clone();
        let flushing = thread::Builder::new().name("state-flush".to_owned());
        flushing
            .spawn(move || drop(tell.send(flush(&db))))
            .map_err(|error| Fault::Store(format!("a thread to flush: {error}")))?;
        loop {
            match told.recv_timeout(LOOK_EVERY) {
                Ok(flushed) => return flushed.map(drop).map_err(Fault::from),
                Err(RecvTimeoutError::Timeout) if self.is_stalled() => return Err(Fault::Full),
                Err(RecvTimeoutError::Timeout) => {},
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(Fault::Store("flushing panicked".to_owned()));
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
    /// sled flushes when it is closed: what is said of [`Rows::flush`] is true of this, too.
    fn drop(&mut self) {
        let is_stalled = self.is_stalled();
        let Some(db) = self.db.take() else { return };
        let (tell, told) = mpsc::sync_channel::<()>(1);
        let closing = thread::Builder::new().name("state-close".to_owned());
        let closing = closing.spawn(move || {
            if is_stalled {
                // Wakes those who wait for what was refused: each holds the store open.
                drop(flush(&db));
            }
            drop(db);
            drop(tell);
        });
        let within = if is_stalled {
            LET_GO_WITHIN
        } else {
            CLOSE_WITHIN
        };
        if closing.is_err() || told.recv_timeout(within) == Err(RecvTimeoutError::Timeout) {
            tracing::warn!(
                "cannot close the state store: unwritten changes will be replayed from the Raft log"
            );
        }
    }
}

/// Nobody else flushes sled.
fn flush(db: &sled::Db) -> sled::Result<usize> {
    db.flush()
}

fn unseal<'a>(row_key: &[u8], sealed: &'a [u8]) -> Result<&'a [u8], Fault> {
    codec::unseal(row_key, sealed).map_err(|error| {
        let (table, key) = split(row_key);
        let key = String::from_utf8_lossy(key).escape_debug().to_string();
        Fault::Record(format!("row {key} of table {table}: {error}"))
    })
}
