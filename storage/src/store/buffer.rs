//! Write-behind buffer for the rows that connects, subscriptions and shadow updates change.
//!
//! The log already holds these changes, so a crash only means a longer replay. A flush writes each
//! row once, in key order, as if all buffered entries were one entry.

use std::ops::Bound;

use umbel_core::ids::ShardId;

use super::{
    StateStore,
    apply::{self, Plan, Position},
    rows::{Row, RowError, Rows, row_key, split_row_key},
    shard::{Applied, Shard},
};
use crate::{
    crash, digest,
    metrics::state as names,
    space::WritePurpose,
    state::{
        AppliedMark, Digest, INLINE_BYTES_MAX, INLINE_WRITES_MAX, State as _, StateError,
        changed_bytes, is_small,
    },
    table::{Operation, Table, Write},
};

/// Queues are left out, because each scan of a queue would skip all its buffered deletions.
const TABLES: [Table; 7] = [
    Table::Device,
    Table::Shadow,
    Table::Subscription,
    Table::Applied,
    Table::Change,
    Table::ShadowHistory,
    Table::Connection,
];
/// Limit per shard. A flush blocks the shard's writes for a few milliseconds.
pub(super) const BYTES_MAX: usize = 128 << 10;
/// Memory of a map entry.
const ROW_BYTES: usize = 96;

#[derive(Debug, Default)]
pub(super) struct WriteBuffer {
    rows: Plan,
    bytes: usize,
    /// The last buffered entry, unless `rows` is empty.
    index: u64,
    meta: Vec<u8>,
}

impl WriteBuffer {
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    fn accepts(&self, writes: &[Write]) -> bool {
        !writes.is_empty()
            && writes.iter().all(|write| TABLES.contains(&write.table))
            && changed_bytes(writes)
                .is_some_and(|bytes| self.bytes + bytes + writes.len() * ROW_BYTES <= BYTES_MAX)
    }

    fn add(&mut self, shard: ShardId, (index, meta): Position<'_>, writes: &[Write]) {
        for write in writes {
            let value = if let Operation::Put(value) = &write.operation {
                Some(value.clone())
            } else {
                None
            };
            let row_bytes = |value: &Option<Vec<u8>>| {
                ROW_BYTES + write.key.len() + value.as_ref().map_or(0, Vec::len)
            };
            self.bytes += row_bytes(&value);
            let replaced = self
                .rows
                .insert(row_key(shard, write.table as u8, &write.key), value);
            self.bytes -= replaced.as_ref().map_or(0, row_bytes);
        }

        self.index = index;
        meta.clone_into(&mut self.meta);
    }
}

/// A row moves from the buffer to the segments or to sled, and from the segments to sled. Reads look
/// in this order, and a move clears its source last, so no read misses a change.
impl Shard {
    pub(super) fn get(&self, rows: &Rows, key: &[u8]) -> Result<Option<Vec<u8>>, RowError> {
        let buffered = self.buffer.read().rows.get(key).cloned();
        buffered.map_or_else(|| self.get_stored(rows, key), Ok)
    }

    fn get_stored(&self, rows: &Rows, key: &[u8]) -> Result<Option<Vec<u8>>, RowError> {
        let change_row = self.changes.get(key)?;
        change_row.map_or_else(|| rows.get(key), |value| Ok(Some(value)))
    }

    pub(super) fn scan(
        &self,
        rows: &Rows,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, RowError> {
        let start = after
            .filter(|after| *after >= prefix)
            .map_or(Bound::Included(prefix), Bound::Excluded);
        let mut merged = Plan::new();
        let mut deletions = 0;
        let buffer = self.buffer.read();
        for (key, value) in buffer.rows.range::<[u8], _>((start, Bound::Unbounded)) {
            if !key.starts_with(prefix) || merged.len() - deletions == limit {
                break;
            }
            deletions += usize::from(value.is_none());
            merged.insert(key.clone(), value.clone());
        }
        drop(buffer);

        let stored_limit = limit.saturating_add(deletions);
        let change_rows = self.changes.scan(prefix, after, stored_limit)?;
        let stored = rows.scan(prefix, after, stored_limit)?;
        if merged.is_empty() && change_rows.is_empty() {
            return Ok(stored);
        }
        for (key, value) in change_rows.into_iter().chain(stored) {
            merged.entry(key).or_insert(Some(value));
        }
        Ok(merged
            .into_iter()
            .filter_map(|(key, value)| Some((key, value?)))
            .take(limit)
            .collect())
    }
}

impl StateStore {
    /// Returns `None` if the write would block.
    pub(super) fn write_behind(
        &self,
        id: ShardId,
        position: Position<'_>,
        writes: &[Write],
    ) -> Option<Result<(), StateError>> {
        let shard = self
            .intact_shard(id)
            .ok()
            .filter(|shard| !shard.is_behind())?;
        let mut applied = shard.applied.try_lock()?;
        let mut buffer = shard.buffer.write();
        if position.0 > buffer.index.max(applied.mark.index) && buffer.accepts(writes) {
            crash::point("state.apply.before");
            buffer.add(id, position, writes);
            crash::point("state.apply.after");
            return Some(Ok(()));
        }

        let can_write_inline = is_small(writes)
            && buffer.rows.len() <= INLINE_WRITES_MAX
            && buffer.bytes <= INLINE_BYTES_MAX;
        drop(buffer);
        can_write_inline.then(|| self.write_through(id, &mut applied, position, writes))
    }

    pub(super) fn write_through(
        &self,
        id: ShardId,
        applied: &mut Applied,
        position: Position<'_>,
        writes: &[Write],
    ) -> Result<(), StateError> {
        self.flush_shard(id, applied)?;
        // Reapplying the last entry is harmless. Index 0 is both a real entry and "nothing applied".
        if position.0 < applied.mark.index {
            return Ok(());
        }
        let shard = self.shard(id)?;
        let plan = self.with_rows(id, |rows| apply::plan(rows, (id, shard), writes))?;
        self.store(id, applied, position, &plan)
    }

    fn store(
        &self,
        id: ShardId,
        applied: &mut Applied,
        position: Position<'_>,
        plan: &Plan,
    ) -> Result<(), StateError> {
        if !self.space.admits(WritePurpose::Maintenance) {
            return Err(StateError::Full);
        }

        crash::point("state.apply.before");
        let shard = self.shard(id)?;
        let _write_guard = shard.write_lock.lock();
        let changed_rows = self.with_rows(id, |rows| {
            self.ensure_not_behind(id)?;
            apply::apply(
                rows,
                (id, shard),
                applied,
                position,
                plan,
                self.writes_new_formats(),
            )
        })?;
        crash::point("state.apply.after");
        names::count_applied(changed_rows);
        Ok(())
    }

    /// After an error, the buffer keeps its rows.
    pub(super) fn flush_shard(&self, id: ShardId, applied: &mut Applied) -> Result<(), StateError> {
        let shard = self.intact_shard(id)?;
        let buffer = shard.buffer.read();
        if !buffer.rows.is_empty() {
            self.store(id, applied, (buffer.index, &buffer.meta), &buffer.rows)?;
            drop(buffer);
            shard.buffer.write().clear();
        }
        Ok(())
    }

    pub(super) fn flush_all(&self) {
        let shards = self.shards.iter().enumerate();
        for (index, shard) in shards.filter(|(_, shard)| !shard.buffer.read().rows.is_empty()) {
            let result = self.flush_shard(self.id_at(index), &mut shard.applied.lock());
            // The next flush retries after a full disk, and damage is reported already.
            if let Err(StateError::Io(detail)) = result {
                self.quarantine(self.id_at(index), &detail);
            }
        }
    }

    /// The position that a flush would reach. Writes nothing, because the disk may be full.
    pub(super) fn buffered_mark(&self, id: ShardId) -> Result<AppliedMark, StateError> {
        let shard = self.intact_shard(id)?;
        let applied = shard.applied.lock();
        let buffer = shard.buffer.read();
        if buffer.rows.is_empty() {
            return Ok(applied.mark.clone());
        }

        let mut digest = applied.mark.digest;
        for (row_key, value) in &buffer.rows {
            let (table, key) = split_row_key(row_key);
            let hash = |value: &Vec<u8>| digest::hash_row(table, key, value);
            let stored = self.with_rows(id, |rows| shard.get_stored(rows, row_key))?;
            digest = stored.iter().map(hash).fold(digest, Digest::minus);
            digest = value.iter().map(hash).fold(digest, Digest::plus);
        }
        Ok(AppliedMark {
            index: buffer.index,
            digest,
            meta: buffer.meta.clone(),
        })
    }
}
