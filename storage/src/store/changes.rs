//! The record rows of the change log as part of a shard's rows.
//!
//! [`Segments`] can only gain rows at the end and lose rows at the start. Every other record row is
//! stored in sled, like those from before the upgrade. A read therefore looks in both places.

use std::ops::{Bound, ControlFlow};

use parking_lot::{Mutex, RwLock};
use umbel_core::ids::ShardId;

use super::{
    StateStore,
    apply::Plan,
    rows::{Row, RowError, Rows, split_row_key},
    segments::{Appender, Extent, Segments},
    snapshots::to_state_error,
};
use crate::{
    change_log, crash,
    state::StateError,
    table::{Operation, Table, Write},
};

/// The rows of a shard that are stored in segments.
#[derive(Debug)]
pub(super) struct ChangeRows {
    pub(super) segments: Segments,
    key_prefix: Vec<u8>,
    /// Changed under the shard's `applied` lock. Readers hold it, so that no file disappears.
    extent: RwLock<Extent>,
    /// The bytes before this position are durable.
    synced_position: Mutex<u64>,
}

/// The effect of a batch on the record rows. Readers do not see it yet.
pub(super) struct Staged {
    pub(super) extent: Extent,
    /// The changes that are left for sled.
    pub(super) remainder: Plan,
    /// Rows that the segments gain or lose.
    pub(super) row_count: usize,
}

/// Returns the offset in the key of a record row.
pub(super) fn record_offset(table: u8, key: &[u8]) -> Option<u64> {
    change_log::end_of(key).filter(|_| table == Table::Change as u8)
}

pub(super) fn offset_of(row_key: &[u8]) -> Option<u64> {
    let (table, key) = split_row_key(row_key);
    record_offset(table, key)
}

impl ChangeRows {
    pub(super) fn new(segments: Segments) -> Self {
        Self {
            key_prefix: segments.key_prefix(),
            segments,
            extent: RwLock::default(),
            synced_position: Mutex::new(0),
        }
    }

    pub(super) fn extent(&self) -> Extent {
        *self.extent.read()
    }

    pub(super) fn publish(&self, extent: Extent) {
        *self.extent.write() = extent;
    }

    /// Starts again from an extent, and removes the bytes that follow it.
    pub(super) fn reset(&self, extent: Extent) -> Result<(), RowError> {
        let mut synced_position = self.synced_position.lock();
        *synced_position = 0;
        self.publish(extent);
        Ok(self.segments.truncate(extent.end.position)?)
    }

    pub(super) fn sync(&self) -> Result<(), RowError> {
        let mut synced_position = self.synced_position.lock();
        let Extent { start, end, .. } = self.extent();
        let unsynced = start.position.max(*synced_position)..end.position;
        self.segments.sync(unsynced)?;
        *synced_position = end.position;
        Ok(())
    }

    pub(super) fn get(&self, row_key: &[u8]) -> Result<Option<Vec<u8>>, RowError> {
        if offset_of(row_key).is_none() {
            return Ok(None);
        }
        Ok(self.scan(row_key, None, 1)?.pop().map(|(_, value)| value))
    }

    /// Like [`Rows::scan`].
    pub(super) fn scan(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, RowError> {
        let mut rows = Vec::new();
        if !self.key_prefix.starts_with(prefix) && !prefix.starts_with(&self.key_prefix) {
            return Ok(rows);
        }

        let lowest_key = after.unwrap_or_default().max(prefix);
        let lowest_suffix = lowest_key.strip_prefix(self.key_prefix.as_slice());
        let mut padded = [0; 8];
        for (target, byte) in padded.iter_mut().zip(lowest_suffix.unwrap_or_default()) {
            *target = *byte;
        }
        let is_excluded = after == Some(lowest_key) && offset_of(lowest_key).is_some();
        let first_offset = u64::from_be_bytes(padded).saturating_add(is_excluded.into());

        let extent = self.extent.read();
        let mut cursor = self.segments.seek(&extent, first_offset)?;
        self.segments
            .read(&mut cursor, extent.end, |offset, value| {
                if offset < first_offset {
                    return ControlFlow::Continue(());
                }
                let key = self.segments.row_key(offset);
                if rows.len() == limit || !key.starts_with(prefix) {
                    return ControlFlow::Break(());
                }
                if Some(key.as_slice()) > after {
                    rows.push((key, value.to_vec()));
                }
                ControlFlow::Continue(())
            })?;
        Ok(rows)
    }

    /// Appends the new record rows of a plan, if `may_append`, and trims the deleted ones.
    pub(super) fn stage(
        &self,
        rows: &Rows,
        plan: &Plan,
        may_append: bool,
    ) -> Result<Staged, RowError> {
        let from_prefix = (
            Bound::Included(self.key_prefix.as_slice()),
            Bound::Unbounded,
        );
        let planned: Vec<_> = plan
            .range::<[u8], _>(from_prefix)
            .filter_map(|(key, value)| Some((offset_of(key)?, key, value)))
            .collect();

        let mut extent = self.extent();
        let stored: Vec<_> = planned
            .iter()
            .filter(|(offset, ..)| extent.start.offset < *offset && *offset <= extent.end.offset)
            .collect();
        let mut removed = self.segments.take(&mut extent, stored.len())?;
        let deleted_keys = stored.iter().filter(|(.., value)| value.is_none());
        let is_trim = removed.len() == stored.len()
            && deleted_keys
                .map(|(_, key, _)| *key)
                .eq(removed.iter().map(|(key, _)| key));

        let mut row_count = removed.len();
        let mut remainder = Plan::new();
        if !is_trim {
            // The change log makes no other change, but a replica must be able to apply every write.
            removed.extend(self.segments.take(&mut extent, usize::MAX)?);
            remainder.extend(removed.into_iter().map(|(key, value)| (key, Some(value))));
        }

        let mut appender = Appender::new(&self.segments, extent);
        for (offset, key, value) in planned {
            match value {
                Some(value)
                    if may_append
                        && rows.get(key)?.is_none()
                        && appender.append(offset, value)? =>
                {
                    row_count += 1;
                },
                Some(_) | None => drop(remainder.insert(key.clone(), value.clone())),
            }
        }
        let extent = appender.finish()?;
        if row_count > 0 {
            crash::point("state.changes.staged");
        }

        Ok(Staged {
            extent,
            remainder,
            row_count,
        })
    }

    /// Writes the lost end of the segments again. See [`crate::State::refill`].
    pub(super) fn refill(&self, entries: impl Iterator<Item = Vec<Write>>) -> Result<(), RowError> {
        let extent = self.extent();
        if self.segments.has_end(&extent) {
            return Ok(());
        }

        let readable = self.segments.readable_part(&extent)?;
        let mut appender = Appender::new(&self.segments, readable);
        for write in entries.flatten() {
            if let Some(offset) = record_offset(write.table as u8, &write.key)
                && let Operation::Put(value) = &write.operation
                && offset <= extent.end.offset
            {
                appender.push(offset, value)?;
            }
        }

        if appender.finish()? != extent {
            let detail = "the change log files lack rows that the Raft log no longer has";
            return Err(RowError::Record(detail.to_owned()));
        }
        let bytes = extent.end.position - readable.end.position;
        tracing::info!(shard = %self.segments.shard, bytes, "refilled the change log from the Raft log");
        Ok(())
    }
}

impl StateStore {
    /// Deletes the segments that have only trimmed rows.
    pub(super) fn remove_trimmed_segments(&self) -> Result<(), StateError> {
        let mut due = Vec::new();
        for shard in &self.shards {
            let start = shard.changes.extent().start.position;
            if shard.changes.segments.has_file_before(start) {
                due.push((shard, start));
            }
        }
        if due.is_empty() {
            return Ok(());
        }

        // After a crash, no progress record may refer to a deleted file.
        self.with_rows(ShardId::META, Rows::sync_all)?;
        crash::point("state.changes.released");
        for (shard, durable_start) in due {
            // A running snapshot still reads these files.
            if let Some(_snapshot_guard) = shard.snapshot_lock.try_lock() {
                // The shard may have been rebuilt meanwhile.
                let start = durable_start.min(shard.changes.extent().start.position);
                let outcome = shard.changes.segments.remove_before(start);
                outcome.map_err(to_state_error)?;
            }
        }
        Ok(())
    }

    /// Removes the bytes of a shard's deleted record rows.
    pub(super) fn erase_trimmed_changes(&self, id: ShardId) -> Result<(), StateError> {
        let shard = self.shard(id)?;
        let _snapshot_guard = shard.snapshot_lock.lock();
        let start = shard.changes.extent().start.position;
        if start == 0 {
            return Ok(());
        }

        self.with_rows(id, |rows| {
            self.ensure_not_behind(id)?;
            // After a crash, the progress record must not refer to the erased bytes.
            rows.sync_all()?;
            Ok(shard.changes.segments.erase_before(start)?)
        })
    }
}
