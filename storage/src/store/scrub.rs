//! Reads all rows in small steps, to find corruption in cold data.

use umbel_core::ids::ShardId;

use super::{
    StateStore,
    rows::{PROGRESS_TABLE, row_key, split_row_key},
    segments::Extent,
    shard::Shard,
};
use crate::{
    digest,
    metrics::state as names,
    state::{Digest, State as _, StateError},
};

/// A scrub pass over one shard. Changes to rows already read also update the sum, so it ends up
/// equal to the current digest.
#[derive(Debug)]
pub(super) struct ScrubPass {
    /// Whole key of the last row read from sled.
    pub(super) last_key: Vec<u8>,
    pub(super) digest: Digest,
    /// The unread part of the segments. Their frames verify themselves.
    changes: Extent,
}

impl StateStore {
    /// Runs one step in one shard. Returns `true` when the shard is done.
    pub(super) fn scrub_shard(
        &self,
        id: ShardId,
        shard: &Shard,
        rows_max: usize,
    ) -> Result<bool, StateError> {
        let mut applied = shard.applied.lock();
        let changes = shard.changes.extent();
        let mut pass = applied.scrub_pass.take().unwrap_or_else(|| ScrubPass {
            last_key: row_key(id, PROGRESS_TABLE, &[]),
            digest: Digest::default(),
            changes,
        });
        pass.changes.start = pass.changes.start.max(changes.start);
        pass.changes.end = pass.changes.end.max(changes.start);

        let (page, change_rows) = self.with_rows(id, |rows| {
            let page = rows.scan(&id.0.to_be_bytes(), Some(&pass.last_key), rows_max)?;
            let segments = &shard.changes.segments;
            let change_rows = segments.take(&mut pass.changes, rows_max - page.len())?;
            Ok((page, change_rows))
        })?;
        for (key, value) in &page {
            let (table, key_in_table) = split_row_key(key);
            pass.digest = pass
                .digest
                .plus(digest::hash_row(table, key_in_table, value));
        }
        let row_count = page.len() + change_rows.len();
        names::count_scrubbed(row_count);

        let is_complete = row_count < rows_max;
        if let Some((last_key, _)) = page.into_iter().next_back() {
            pass.last_key = last_key;
        }
        if is_complete && pass.digest != applied.sections.total() {
            self.quarantine(id, "scrub: the digest does not match the rows");
        } else if !is_complete {
            applied.scrub_pass = Some(pass);
        }
        Ok(is_complete)
    }
}
