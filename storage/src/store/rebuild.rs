//! Replaces all rows of a shard.

use umbel_core::ids::ShardId;

use super::{
    StateStore,
    apply::put_progress,
    changes::record_offset,
    check::{self, Loaded},
    progress::{Intent, Layout, Progress},
    rows::{PROGRESS_TABLE, RowError, Rows, row_key},
    sections::Sections,
    segments::{Appender, Extent},
    shard::Shard,
    snapshots::to_state_error,
};
use crate::{
    crash, digest,
    metrics::state as names,
    snapshot::{self, Snapshot},
    state::{State as _, StateError},
};

impl StateStore {
    /// Leaves the shard with the rows of the snapshot, or empty.
    pub(super) fn rebuild(
        &self,
        id: ShardId,
        snapshot: Option<&Snapshot>,
    ) -> Result<(), StateError> {
        let shard = self.shard(id)?;
        let _snapshot_guard = shard.snapshot_lock.lock();
        let mut applied = shard.applied.lock();
        if let Some(snapshot) = snapshot {
            let mut input = snapshot.open().map_err(to_state_error)?;
            if snapshot::read(&mut input, id, |_, _, _| Ok(()))? != snapshot.mark {
                let detail = "it was replaced before it was installed".to_owned();
                return Err(StateError::Snapshot { shard: id, detail });
            }
            crash::point("state.restore.before");
        }

        self.with_rows(id, |rows| {
            put_progress(rows, id, &Progress::Rebuilding)?;
            shard.buffer.write().clear();
            if shard.changes.segments.size_bytes() > 0 {
                // After a crash, the old progress record must not refer to the new files.
                rows.sync_all()?;
            }
            shard.changes.reset(Extent::default())?;
            check::clear(rows, id)?;
            match snapshot {
                Some(snapshot) => fill(rows, shard, snapshot, self.writes_new_formats()),
                None => rows.remove(&row_key(id, PROGRESS_TABLE, &[])),
            }?;

            let loaded = Loaded {
                is_verified: true,
                ..check::load(rows, id, true)?
            };
            shard.reset(&mut applied, loaded)
        })?;

        shard.clear_damage();
        names::record_damaged(self.damaged().len());
        Ok(())
    }
}

/// Writes the rows of a snapshot into an empty shard, and then its progress record.
fn fill(
    rows: &Rows,
    shard: &Shard,
    snapshot: &Snapshot,
    is_upgraded: bool,
) -> Result<(), RowError> {
    let id = snapshot.shard;
    let mut sections = Sections::default();
    let mut appender = Appender::new(&shard.changes.segments, Extent::default());
    let mut put = |table, key: &[u8], value: &[u8]| {
        if let Some(offset) = record_offset(table, key)
            && is_upgraded
            && appender.push(offset, value)?
        {
            return Ok(());
        }
        let row_key = row_key(id, table, key);
        sections.replace(&row_key, None, Some(digest::hash_row(table, key, value)));
        rows.put(&row_key, value)
    };

    let outcome = snapshot::read(&mut snapshot.open()?, id, |table, key, value| {
        put(table, key, value).map_err(|error| match error {
            RowError::Full => StateError::Full,
            RowError::Record(detail) | RowError::Store(detail) => StateError::Io(detail),
        })
    });
    let mark = match outcome {
        Ok(mark) => mark,
        Err(StateError::Full) => return Err(RowError::Full),
        Err(error) => return Err(RowError::Store(error.to_string())),
    };

    let changes = appender.finish()?;
    // The Raft log does not have these rows, so it cannot refill them.
    shard.changes.segments.sync(0..changes.end.position)?;
    let intent = Intent {
        index: mark.index,
        meta: mark.meta.clone(),
        index_before: mark.index,
        meta_before: mark.meta,
        untouched_digest: sections.total().0,
        ..Intent::default()
    };
    let layout = Layout {
        untouched: sections,
        changes,
        changes_before: changes,
    };
    put_progress(rows, id, &Progress::new(intent, layout, is_upgraded))
}
