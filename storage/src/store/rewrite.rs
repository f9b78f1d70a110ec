//! Copies the live rows to a new store, because sled keeps the bytes of deleted rows.
//!
//! The old store serves all calls, and records the keys that change, until the copy is verified and
//! durable. A failure before the switch only discards the copy. An open sled cannot be renamed, so
//! the store alternates between two directories, and a marker file selects one.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use parking_lot::MutexGuard;

use super::{
    StateStore,
    check::{PAGE, load},
    rows::{RowError, Rows},
    shard::Applied,
    snapshots::to_state_error,
};
use crate::{crash, panic_guard::catch_panic, permissions, state::StateError};

const PRIMARY: &str = "sled";
const ALTERNATE: &str = "sled-alternate";
const MARKER: &str = "use-alternate";
/// Time for which writes may wait while the rewrite acquires a set of locks.
const LOCK_TIMEOUT: Duration = Duration::from_millis(250);
const PAUSE_ATTEMPTS: usize = 100;
/// Expected size of a new store, as a multiple of its snapshots.
const COPY_AMPLIFICATION: u64 = 3;
/// One large sync at the end would delay the Raft log.
const SYNC_BYTES: usize = 8 << 20;

pub(super) struct Directories {
    pub(super) active: PathBuf,
    spare: PathBuf,
}

impl Directories {
    pub(super) fn find(state_dir: &Path) -> io::Result<Self> {
        let is_alternate = state_dir.join(MARKER).try_exists()?;
        Ok(Self {
            active: state_dir.join(if is_alternate { ALTERNATE } else { PRIMARY }),
            spare: state_dir.join(if is_alternate { PRIMARY } else { ALTERNATE }),
        })
    }
}

/// Deletes an unfinished copy or a replaced store.
pub(super) fn remove_spare(state_dir: &Path) -> io::Result<()> {
    let spare = Directories::find(state_dir)?.spare;
    if spare.try_exists()? {
        // The switch must be durable before the old store disappears.
        File::open(state_dir)?.sync_all()?;
        fs::remove_dir_all(spare)?;
    }
    Ok(())
}

fn remove_damaged(state_dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(state_dir)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("damaged-") {
            fs::remove_dir_all(entry.path())?;
        }
    }
    File::open(state_dir)?.sync_all()
}

fn failure(detail: &str) -> RowError {
    RowError::Store(detail.to_owned())
}

impl StateStore {
    /// Returns the size of the snapshots, which estimates the live data.
    pub fn snapshot_bytes(&self) -> u64 {
        self.options.snapshot_bytes()
    }

    pub(super) fn rewrite_rows(&self, is_cancelled: &dyn Fn() -> bool) -> Result<(), StateError> {
        let _rewrite_guard = self.rewrite_lock.lock();
        let state_dir = &self.options.dir;
        remove_spare(state_dir).map_err(to_state_error)?;
        self.snapshots.remove_abandoned().map_err(to_state_error)?;
        // The buffers can hold deletions.
        for (index, shard) in self.shards.iter().enumerate() {
            self.flush_shard(self.id_at(index), &mut shard.applied.lock())?;
            self.erase_trimmed_changes(self.id_at(index))?;
        }

        let rewrite = Rewrite {
            store: self,
            is_cancelled,
        };
        let outcome = catch_panic("copying sled", || rewrite.run());
        let rows = self.rows.read();
        if let Some(rows) = rows.as_ref() {
            rows.track_changes(false);
        }
        drop(rows);
        remove_spare(state_dir).map_err(to_state_error)?;

        match outcome.map_err(StateError::Io)? {
            Ok(()) => remove_damaged(state_dir).map_err(to_state_error),
            Err(RowError::Full) => Err(StateError::Full),
            Err(RowError::Record(detail) | RowError::Store(detail)) => Err(StateError::Io(detail)),
        }
    }
}

struct Rewrite<'a> {
    store: &'a StateStore,
    is_cancelled: &'a dyn Fn() -> bool,
}

impl<'a> Rewrite<'a> {
    fn run(&self) -> Result<(), RowError> {
        let options = &self.store.options;
        // The copy has no garbage. If this estimate is too low, `copy_all` stops in time.
        let store_bytes = self.with_source(|source| Ok(source.size_bytes()))?;
        self.ensure_can_write(store_bytes.min(COPY_AMPLIFICATION * self.store.snapshot_bytes()))?;

        let dir = Directories::find(&options.dir)?.spare;
        let mut target = Rows::open(&dir, options.cache_bytes, &self.store.space)?;
        permissions::restrict_permissions(&dir)?;
        File::open(dir.join("conf"))?.sync_all()?;
        let state_dir = File::open(&options.dir)?;
        state_dir.sync_all()?;

        self.copy_all(&target)?;
        self.verify(&target)?;

        let locks = self.pause_writes(&target)?;
        target.sync_all()?;
        crash::point("state.rewrite.copied");
        self.switch(&mut target)?;
        state_dir.sync_all()?;
        crash::point("state.rewrite.switched");
        drop(locks);
        Ok(())
    }

    fn ensure_can_write(&self, bytes: u64) -> Result<(), RowError> {
        if (self.is_cancelled)() {
            return Err(failure("the rewrite was cancelled"));
        }
        if !self.store.space.has_spare(bytes) {
            return Err(failure("the disk has too little free space for a copy"));
        }
        Ok(())
    }

    fn with_source<T>(
        &self,
        call: impl FnOnce(&Rows) -> Result<T, RowError>,
    ) -> Result<T, RowError> {
        let rows = self.store.rows.try_read().ok_or(RowError::Full)?;
        let source = rows.as_ref().filter(|rows| !rows.is_stalled());
        call(source.ok_or(RowError::Full)?)
    }

    fn copy_all(&self, target: &Rows) -> Result<(), RowError> {
        self.with_source(|source| {
            source.track_changes(true);
            Ok(())
        })?;

        let mut after = Vec::new();
        let mut unsynced_bytes = 0;
        loop {
            self.ensure_can_write(0)?;
            let mut page = self.with_source(|source| source.scan(&[], Some(&after), PAGE))?;
            for (key, value) in &page {
                target.put(key, value)?;
                unsynced_bytes += key.len() + value.len();
            }
            if unsynced_bytes >= SYNC_BYTES {
                self.copy_changes(target)?;
                target.sync_all()?;
                unsynced_bytes = 0;
            }
            match page.pop() {
                Some((last_key, _)) => after = last_key,
                None => return Ok(()),
            }
        }
    }

    /// Returns the number of rows that have changed since the last call.
    fn copy_changes(&self, target: &Rows) -> Result<usize, RowError> {
        let keys = self.with_source(Rows::take_changes)?;
        for key in &keys {
            match self.with_source(|source| source.get(key))? {
                Some(value) => target.put(key, &value)?,
                None => target.remove(key)?,
            }
        }
        Ok(keys.len())
    }

    /// Makes the copy equal to the source, until the caller drops the locks. Reads continue.
    fn pause_writes(&self, target: &Rows) -> Result<Vec<MutexGuard<'a, Applied>>, RowError> {
        for _ in 0..PAUSE_ATTEMPTS {
            self.ensure_can_write(0)?;
            target.sync_all()?;
            if self.copy_changes(target)? > 8 * PAGE {
                continue;
            }

            let deadline = Instant::now() + LOCK_TIMEOUT;
            let shards = self.store.shards.iter();
            let locks: Option<Vec<_>> = shards
                .map(|shard| shard.applied.try_lock_until(deadline))
                .collect();
            if let Some(locks) = locks {
                self.copy_changes(target)?;
                return Ok(locks);
            }
        }
        Err(failure("the copy cannot catch up with the writes"))
    }

    /// Verifies all rows of the copy, and compares its digests with those of the source.
    fn verify(&self, target: &Rows) -> Result<(), RowError> {
        let locks = self.pause_writes(target)?;
        let digests: Vec<_> = locks.iter().map(|applied| applied.mark.digest).collect();
        drop(locks);

        for (index, digest) in digests.into_iter().enumerate() {
            self.ensure_can_write(0)?;
            if load(target, self.store.id_at(index), false)?.mark.digest != digest {
                return Err(failure("the digest of the copy does not match"));
            }
        }
        Ok(())
    }

    /// Exchanges the stores, so that `copy` becomes the old one. Writes must be paused.
    fn switch(&self, target: &mut Rows) -> Result<(), RowError> {
        let busy_error = || failure("a slow read or sync prevented the switch to the copy");
        let _switch_guard = self
            .store
            .switch_lock
            .try_write_for(4 * LOCK_TIMEOUT)
            .ok_or_else(busy_error)?;
        let mut rows = self
            .store
            .rows
            .try_write_for(LOCK_TIMEOUT)
            .ok_or_else(busy_error)?;
        let source = rows.as_mut().filter(|rows| !rows.is_stalled());
        let source = source.ok_or(RowError::Full)?;
        if !source.take_changes()?.is_empty() {
            return Err(failure("rows changed during the switch to the copy"));
        }

        // One system call changes the marker, so an error leaves the old store selected.
        let marker = self.store.options.dir.join(MARKER);
        if marker.try_exists()? {
            fs::remove_file(marker)?;
        } else {
            let temporary = marker.with_extension("tmp");
            permissions::create(&temporary)?;
            fs::rename(temporary, marker)?;
        }
        std::mem::swap(source, target);
        Ok(())
    }
}
