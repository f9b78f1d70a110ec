//! Writes a snapshot while the shard keeps changing. A shard with many events takes seconds to read, and its devices must not wait.
//!
//! The snapshot reads the rows in key order. Until it has passed a key, an apply saves the value that it overwrites there. The saved
//! values are at most the unread part of the shard, and at most what is changed during the snapshot. The rows in segments come last.
//! They never change, and no segment is deleted during a snapshot.

use std::{collections::BTreeMap, fs::File, io::BufWriter};

use parking_lot::MutexGuard;
use umbel_core::ids::ShardId;

use super::{
    StateStore,
    rows::{PROGRESS_TABLE, Row, RowError, row_key, split_row_key},
    segments::Extent,
    snapshots::{SYNC_BYTES, to_state_error},
};
use crate::{
    snapshot::{self, Snapshot},
    state::{AppliedMark, State as _, StateError},
};

/// Rows that are read under the shard's lock at once.
const PAGE: usize = 64;

/// The state of a running snapshot.
#[derive(Debug)]
pub(super) struct Pinned {
    /// The last key that was read.
    last_key: Vec<u8>,
    /// The pinned values of the unread rows that have changed. `None` for a row that did not exist.
    old_values: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

impl Pinned {
    /// Must be called before a row changes.
    pub(super) fn save(&mut self, row_key: &[u8], old_value: Option<Vec<u8>>) {
        if row_key > self.last_key.as_slice() {
            self.old_values.entry(row_key.to_vec()).or_insert(old_value);
        }
    }

    /// Turns the next page of current rows into the pinned rows of the same key range. An empty page ends the shard.
    fn restore(&mut self, page: Vec<Row>) -> Vec<Row> {
        let mut rows_after_page = BTreeMap::new();
        if let Some((last_key, _)) = page.last() {
            self.last_key.clone_from(last_key);
            rows_after_page = self
                .old_values
                .split_off(&[last_key.as_slice(), &[0]].concat());
        }
        let mut rows = std::mem::replace(&mut self.old_values, rows_after_page);
        for (key, value) in page {
            rows.entry(key).or_insert(Some(value));
        }
        let existing = rows
            .into_iter()
            .filter_map(|(key, value)| Some((key, value?)));
        existing.collect()
    }
}

impl StateStore {
    pub(super) fn write_snapshot(
        &self,
        id: ShardId,
        on_pinned: impl FnOnce(),
    ) -> Result<Snapshot, StateError> {
        let _snapshot_guard = self.shard(id)?.snapshot_lock.lock();
        let shard = self.intact_shard(id)?;
        let mut applied = shard.applied.lock();
        self.flush_shard(id, &mut applied)?;
        let mark = applied.mark.clone();
        let changes = shard.changes.extent();

        // A leader's snapshot waits there to be installed, and the log may be cleared already: older rows must not replace it.
        if self.snapshots.is_newer(id, &mark)? {
            let detail = "a newer snapshot is waiting to be installed".to_owned();
            return Err(StateError::Snapshot { shard: id, detail });
        }
        if !self.space.fits(self.snapshots.bytes_of(id)) {
            return Err(StateError::Full);
        }

        applied.pinned = Some(Pinned {
            last_key: row_key(id, PROGRESS_TABLE, &[]),
            old_values: BTreeMap::new(),
        });
        drop(applied);
        on_pinned();

        let result = self.snapshots.replace(id, &mark, |out| {
            // The log is purged up to the snapshot, and can then no longer refill the segments.
            self.with_rows(id, |_| shard.changes.sync())?;
            self.copy_pinned(id, &mark, changes, out)
        });
        shard.applied.lock().pinned = None;
        result
    }

    fn copy_pinned(
        &self,
        id: ShardId,
        mark: &AppliedMark,
        mut changes: Extent,
        out: &mut BufWriter<File>,
    ) -> Result<(), StateError> {
        let file = out.get_ref().try_clone().map_err(to_state_error)?;
        let mut writer = snapshot::Writer::begin(out, id, mark).map_err(to_state_error)?;

        let mut has_read_sled = false;
        let mut is_last_page = false;
        let mut unsynced_bytes = 0;
        while !is_last_page {
            let shard = self.intact_shard(id)?;
            let mut applied = shard.applied.lock();
            let page = self.with_rows(id, |rows| {
                self.ensure_not_behind(id)?;
                // The pin is lost when the store is opened again after a full disk.
                let pinned = applied.pinned.as_mut().ok_or(RowError::Full)?;
                if has_read_sled {
                    let page = shard.changes.segments.take(&mut changes, PAGE)?;
                    is_last_page = page.is_empty();
                    return Ok(page);
                }
                let page = rows.scan(&id.0.to_be_bytes(), Some(&pinned.last_key), PAGE)?;
                has_read_sled = page.is_empty();
                Ok(pinned.restore(page))
            })?;
            MutexGuard::unlock_fair(applied);

            for (key, value) in &page {
                let (table, key_in_table) = split_row_key(key);
                writer
                    .write_row(table, key_in_table, value)
                    .map_err(to_state_error)?;
                unsynced_bytes += (key.len() + value.len()) as u64;
            }
            if unsynced_bytes >= SYNC_BYTES {
                file.sync_data().map_err(to_state_error)?;
                unsynced_bytes = 0;
            }
        }

        let (_, digest) = writer.finish().map_err(to_state_error)?;
        if digest == mark.digest {
            return Ok(());
        }
        // The older snapshot stays: this one would make the damage permanent.
        let detail = "snapshot: the digest does not match the rows";
        self.quarantine(id, detail);
        Err(StateError::Damaged {
            shard: id,
            detail: detail.to_owned(),
        })
    }
}
