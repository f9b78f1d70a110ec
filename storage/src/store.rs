//! On-disk state store: rows in sled, the change log in append-only files, and one file per
//! snapshot.
//!
//! The hot path never flushes. After a crash the state can be stale, and the log is replayed. It
//! must never be *wrong*: rows have checksums, shards have digests, and data that fails
//! verification is not served.

mod apply;
mod blobs;
mod buffer;
mod changes;
mod check;
mod incoming;
mod open;
mod pinned;
mod progress;
mod rebuild;
mod resume;
mod rewrite;
mod rows;
mod scrub;
mod sections;
mod segments;
mod shard;
mod snapshots;

use std::{
    fmt,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use parking_lot::{Mutex, RecursiveRwLock, RwLock};
use umbel_core::ids::ShardId;

use self::{
    rows::{RowError, Rows, row_key, split_row_key},
    sections::{FLOOR_SECTION, section_of},
    segments::Segments,
    shard::Shard,
    snapshots::{Snapshots, dir_bytes},
};
use crate::{
    crash,
    metrics::state as names,
    panic_guard::catch_panic,
    snapshot::Snapshot,
    space::{DiskSpace, WritePurpose},
    state::{AppliedMark, Health, State, StateError},
    table::{Pairs, ReadError, Table, Write},
};

/// How to open a [`StateStore`].
#[derive(Clone, Debug)]
pub struct StateOptions {
    /// State directory, created if missing. Only one process may use it at a time.
    pub dir: PathBuf,
    /// Number of shards, excluding [`ShardId::META`].
    pub shard_count: u16,
    /// Memory for sled's page cache.
    pub cache_bytes: u64,
    /// Disk space monitor, shared with the log. If `None`, the store writes until the OS rejects a
    /// write.
    pub space: Option<Arc<DiskSpace>>,
    /// Verifies a table before its first read, instead of all rows when the store is opened.
    /// [`State::health`] then reports damage only after that read, or after [`StateStore::verify`].
    pub defers_verification: bool,
}

impl StateOptions {
    /// The defaults for a directory: 32 MiB of cache.
    pub fn new(dir: impl Into<PathBuf>, shard_count: u16) -> Self {
        Self {
            dir: dir.into(),
            shard_count,
            cache_bytes: 32 << 20,
            space: None,
            defers_verification: false,
        }
    }

    fn snapshot_dir(&self) -> PathBuf {
        self.dir.join("snapshots")
    }

    /// Returns the size of the snapshot files. The store need not be open.
    pub fn snapshot_bytes(&self) -> u64 {
        dir_bytes(&self.snapshot_dir())
    }
}

/// The [`State`] on disk.
pub struct StateStore {
    options: StateOptions,
    space: Arc<DiskSpace>,
    /// `None` while the store is being reopened.
    rows: RwLock<Option<Rows>>,
    /// Makes calls wait instead of fail while a rewrite replaces `rows`. Locked before `rows`.
    switch_lock: RecursiveRwLock<()>,
    rewrite_lock: Mutex<()>,
    /// By number; the last one is [`ShardId::META`].
    shards: Vec<Shard>,
    snapshots: Snapshots,
    /// The shard the scrub is at.
    scrub_cursor: AtomicUsize,
    writes_new_formats: AtomicBool,
    /// sled failed on rows that were never verified. Only [`open`] can replace a broken sled.
    needs_full_check: AtomicBool,
}

impl fmt::Debug for StateStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StateStore")
            .field("shards", &self.shards.len())
            .field("snapshots", &self.snapshots)
            .finish_non_exhaustive()
    }
}

impl StateStore {
    /// Opens or creates the state, and verifies it unless the options defer that. If sled fails or panics
    /// while opening the store, the store is renamed to `damaged-<n>` and replaced with an empty
    /// one. [`StateError::Full`] means that the disk has no space for the writes needed to open it,
    /// not that the store is damaged.
    pub fn open(options: &StateOptions) -> Result<Self, StateError> {
        open::open(options)
    }

    fn new(
        options: &StateOptions,
        space: Arc<DiskSpace>,
        rows: Rows,
        snapshots: Snapshots,
    ) -> Self {
        let ids = (0..options.shard_count).map(ShardId).chain([ShardId::META]);
        let shards = ids.map(|id| Shard::new(Segments::new(&options.dir, id)));
        Self {
            options: options.clone(),
            space,
            rows: RwLock::new(Some(rows)),
            switch_lock: RecursiveRwLock::new(()),
            rewrite_lock: Mutex::new(()),
            shards: shards.collect(),
            snapshots,
            scrub_cursor: AtomicUsize::new(0),
            // The segments outlive a damaged sled.
            writes_new_formats: AtomicBool::new(options.dir.join(segments::DIR).exists()),
            needs_full_check: AtomicBool::new(false),
        }
    }

    /// Lets the store write segments and a digest per table, which the previous release cannot
    /// read. A store that has written them keeps doing so after a restart.
    pub fn use_new_formats(&self) {
        self.writes_new_formats.store(true, Ordering::Release);
    }

    fn writes_new_formats(&self) -> bool {
        self.writes_new_formats.load(Ordering::Acquire)
    }

    fn shard(&self, id: ShardId) -> Result<&Shard, StateError> {
        let meta_index = self.shards.len().saturating_sub(1);
        let index = if id == ShardId::META {
            meta_index
        } else {
            usize::from(id.0)
        };
        // The last slot is addressable only as the meta shard.
        let shard = (index < meta_index || id == ShardId::META).then(|| self.shards.get(index));
        let shard = shard.flatten();
        shard.ok_or_else(|| StateError::Io(format!("there is no shard {id}")))
    }

    fn id_at(&self, index: usize) -> ShardId {
        if index + 1 == self.shards.len() {
            ShardId::META
        } else {
            ShardId(u16::try_from(index).unwrap_or(u16::MAX))
        }
    }

    /// Returns the shard unless it is damaged.
    fn intact_shard(&self, id: ShardId) -> Result<&Shard, StateError> {
        let shard = self.shard(id)?;
        match shard.damage() {
            Some(detail) => Err(StateError::Damaged { shard: id, detail }),
            None => Ok(shard),
        }
    }

    /// Runs a sled operation. Corruption or a panic quarantines the shard.
    fn with_rows<T>(
        &self,
        id: ShardId,
        call: impl FnOnce(&Rows) -> Result<T, RowError>,
    ) -> Result<T, StateError> {
        let _switch_guard = self.switch_lock.read();
        // Do not block: reopening can be slow, so report a full disk instead.
        let rows = self.rows.try_read();
        let Some(rows) = rows.as_ref().and_then(|rows| rows.as_ref()) else {
            return Err(StateError::Full);
        };

        let outcome = catch_panic("sled", || call(rows));
        if matches!(outcome, Ok(Err(RowError::Store(_))) | Err(_))
            && self.shard(id)?.unverified_tables.load(Ordering::Acquire) != 0
            && !self.needs_full_check.swap(true, Ordering::AcqRel)
        {
            tracing::error!(shard = %id, "cannot read the state store: reopening it to verify all rows");
        }

        match outcome {
            Ok(Ok(value)) => Ok(value),
            Ok(Err(RowError::Full)) => Err(StateError::Full),
            // Errors and panics after a rejected write are caused by the full disk.
            Ok(Err(_)) | Err(_) if rows.is_stalled() => Err(StateError::Full),
            Ok(Err(RowError::Store(detail))) => Err(StateError::Io(detail)),
            Ok(Err(RowError::Record(detail))) | Err(detail) => {
                self.quarantine(id, &detail);
                Err(StateError::Damaged { shard: id, detail })
            },
        }
    }

    fn read<T>(
        &self,
        id: ShardId,
        table: Table,
        call: impl FnOnce(&Shard, &Rows) -> Result<T, RowError>,
    ) -> Result<T, ReadError> {
        let outcome = self.intact_shard(id).and_then(|shard| {
            let call = |rows: &Rows| {
                if shard.is_behind() {
                    return Err(RowError::Full);
                }
                call(shard, rows)
            };
            self.with_rows(id, call)
        });

        outcome.map_err(|error| to_read_error(table, error))
    }

    /// Fails if the shard lost applied writes and awaits replay.
    fn ensure_not_behind(&self, id: ShardId) -> Result<(), RowError> {
        match self.shard(id) {
            Ok(shard) if shard.is_behind() => Err(RowError::Full),
            _ => Ok(()),
        }
    }
}

fn to_read_error(table: Table, error: StateError) -> ReadError {
    match error {
        StateError::Damaged { detail, .. } => ReadError::Damaged { table, detail },
        StateError::Snapshot { .. } | StateError::Full | StateError::Io(_) => {
            ReadError::Io(error.to_string())
        },
    }
}

impl State for StateStore {
    fn get(&self, shard: ShardId, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        let key = row_key(shard, table as u8, key);
        // The floor was verified when the store was opened.
        if section_of(&key) != FLOOR_SECTION {
            let outcome = self.verify_table(shard, table);
            outcome.map_err(|error| to_read_error(table, error))?;
        }
        self.read(shard, table, |state, rows| state.get(rows, &key))
    }

    fn scan(
        &self,
        shard: ShardId,
        table: Table,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Pairs, ReadError> {
        let outcome = self.verify_table(shard, table);
        outcome.map_err(|error| to_read_error(table, error))?;

        // Nodes cache the cluster map by its revision, so a scan must not see a part of an entry.
        let map_shard = self.shard(shard).ok().filter(|_| table == Table::Cluster);
        let _write_guard = map_shard.map(|shard| shard.write_lock.lock());

        let prefix = row_key(shard, table as u8, prefix);
        let after = after.map(|after| row_key(shard, table as u8, after));
        let page = self.read(shard, table, |state, rows| {
            state.scan(rows, &prefix, after.as_deref(), limit)
        })?;
        Ok(page
            .into_iter()
            .map(|(key, value)| (split_row_key(&key).1.to_vec(), value))
            .collect())
    }

    fn apply(
        &self,
        shard: ShardId,
        index: u64,
        meta: &[u8],
        writes: &[Write],
    ) -> Result<(), StateError> {
        let mut applied = self.intact_shard(shard)?.applied.lock();
        self.write_through(shard, &mut applied, (index, meta), writes)
    }

    fn try_apply(
        &self,
        shard: ShardId,
        index: u64,
        meta: &[u8],
        writes: &[Write],
    ) -> Option<Result<(), StateError>> {
        self.write_behind(shard, (index, meta), writes)
    }

    fn flush(&self) {
        self.flush_all();
        if let Err(error) = self.remove_trimmed_segments() {
            tracing::debug!(%error, "cannot delete old change log files yet");
        }
    }

    fn applied(&self, shard: ShardId) -> Result<AppliedMark, StateError> {
        self.buffered_mark(shard)
    }

    fn checkpoint(&self, shard: ShardId) -> Result<AppliedMark, StateError> {
        let replica = self.intact_shard(shard)?;
        let mut applied = replica.applied.lock();
        self.flush_shard(shard, &mut applied)?;
        let mark = applied.mark.clone();
        drop(applied);

        crash::point("state.checkpoint.before");
        self.with_rows(shard, |rows| {
            self.ensure_not_behind(shard)?;
            replica.changes.sync()?;
            rows.sync_all()
        })?;
        crash::point("state.checkpoint.after");

        names::record_size(self.size_bytes());
        Ok(mark)
    }

    fn snapshot(&self, shard: ShardId) -> Result<Snapshot, StateError> {
        self.write_snapshot(shard, || {})
    }

    fn snapshot_online(
        &self,
        shard: ShardId,
        on_pinned: Box<dyn FnOnce() + '_>,
    ) -> Result<Snapshot, StateError> {
        self.write_snapshot(shard, on_pinned)
    }

    fn latest_snapshot(&self, shard: ShardId) -> Result<Option<Snapshot>, StateError> {
        self.snapshots.latest(shard)
    }

    fn begin_receive(&self, shard: ShardId, transfer_id: u64) -> Result<u64, StateError> {
        self.snapshots.incoming.begin(shard, transfer_id)
    }

    fn receive(
        &self,
        shard: ShardId,
        transfer_id: u64,
        offset: u64,
        bytes: &[u8],
    ) -> Result<u64, StateError> {
        if !self.space.admits(WritePurpose::Replication) {
            return Err(StateError::Full);
        }
        self.snapshots
            .incoming
            .add(shard, transfer_id, offset, bytes)
    }

    fn finish_receive(&self, shard: ShardId, transfer_id: u64) -> Result<Snapshot, StateError> {
        self.snapshots.incoming.check(shard, transfer_id)
    }

    fn adopt(&self, received: &Snapshot) -> Result<Snapshot, StateError> {
        self.snapshots.adopt(received)
    }

    fn restore(&self, snapshot: &Snapshot) -> Result<(), StateError> {
        if !self.space.admits(WritePurpose::Maintenance) {
            return Err(StateError::Full);
        }
        let shard = snapshot.shard;
        self.rebuild(shard, Some(snapshot))?;
        crash::point("state.restore.after");
        tracing::info!(%shard, index = snapshot.mark.index, "shard restored from its snapshot");
        Ok(())
    }

    fn drop_shard(&self, shard: ShardId) -> Result<(), StateError> {
        self.rebuild(shard, None)
    }

    fn erase(&self, shard: ShardId) -> Result<(), StateError> {
        self.drop_shard(shard)?;
        self.snapshots.remove(shard)
    }

    fn health(&self, shard: ShardId) -> Health {
        self.shard(shard).map_or(Health::Intact, Shard::health)
    }

    fn damaged(&self) -> Vec<ShardId> {
        let shards = self.shards.iter().enumerate();
        shards
            .filter(|(_, shard)| shard.is_damaged())
            .map(|(index, _)| self.id_at(index))
            .collect()
    }

    fn quarantine(&self, shard: ShardId, detail: &str) {
        tracing::error!(%shard, detail, "shard is damaged: it is unavailable until it is rebuilt");
        if let Ok(shard) = self.shard(shard) {
            shard.set_damaged(detail.to_owned());
        }
        names::record_damaged(self.damaged().len());
    }

    fn is_stalled(&self) -> bool {
        let rows = self.rows.try_read();
        self.needs_full_check.load(Ordering::Acquire)
            || rows.is_some_and(|rows| rows.as_ref().is_none_or(Rows::is_stalled))
    }

    fn resume(&self) -> Vec<ShardId> {
        self.reopen()
    }

    fn begin_replay(&self, shard: ShardId) {
        if let Ok(shard) = self.shard(shard) {
            shard.set_behind(false);
        }
    }

    fn refill(
        &self,
        shard: ShardId,
        entries: &mut dyn Iterator<Item = Vec<Write>>,
    ) -> Result<(), StateError> {
        let replica = self.intact_shard(shard)?;
        let _applied = replica.applied.lock();
        self.with_rows(shard, |_| replica.changes.refill(entries))
    }

    fn scrub(&self, rows_max: usize) -> bool {
        let index = self.scrub_cursor.load(Ordering::Relaxed);
        let Some(shard) = self.shards.get(index) else {
            return true;
        };
        let id = self.id_at(index);
        // Skip shards that are known to be damaged. Regular reads and writes report other errors.
        let is_complete =
            shard.is_damaged() || self.scrub_shard(id, shard, rows_max).unwrap_or(true);
        if !is_complete {
            return false;
        }

        if index == 0 {
            names::record_size(self.size_bytes());
        }
        let next = (index + 1) % self.shards.len().max(1);
        self.scrub_cursor.store(next, Ordering::Relaxed);
        next == 0
    }

    fn rewrite(&self, is_cancelled: &dyn Fn() -> bool) -> Result<(), StateError> {
        self.rewrite_rows(is_cancelled)
    }

    fn size_bytes(&self) -> u64 {
        let rows = self.rows.try_read();
        let rows = rows.as_ref().and_then(|rows| rows.as_ref());
        let segments = self.shards.iter().map(|shard| &shard.changes.segments);
        rows.map_or(0, Rows::size_bytes)
            + segments.map(Segments::size_bytes).sum::<u64>()
            + self.options.snapshot_bytes()
    }
}

#[cfg(test)]
mod tests;
