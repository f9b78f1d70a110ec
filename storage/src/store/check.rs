//! Loads a shard's position, and verifies its rows against the digests.

use std::sync::atomic::Ordering;

use tokio::runtime::{Handle, RuntimeFlavor};
use umbel_core::ids::ShardId;

use super::{
    StateStore,
    progress::{Intent, Progress},
    rows::{PROGRESS_TABLE, RowError, Rows, row_key, split_row_key},
    sections::{FLOOR_SECTION, Sections, floor_key},
    segments::Extent,
    shard::table_bit,
};
use crate::{
    digest,
    state::{AppliedMark, Digest, StateError},
    table::Table,
};

/// Rows read at a time.
pub(super) const PAGE: usize = 512;

const MISMATCH: &str = "rows are missing, stale or from another store: the digest does not match";

/// The stored position of a shard.
#[derive(Debug, Default)]
pub(super) struct Loaded {
    pub(super) mark: AppliedMark,
    pub(super) sections: Sections,
    pub(super) changes: Extent,
    /// All rows in sled were compared with the digests.
    pub(super) is_verified: bool,
    /// The progress record has the format of this release.
    pub(super) is_upgraded: bool,
}

/// Reads the progress record and the rows of its batch. Also verifies all other rows, unless
/// `may_defer` is set and the record has a digest per table.
pub(super) fn load(rows: &Rows, shard: ShardId, may_defer: bool) -> Result<Loaded, RowError> {
    let progress = rows.get(&row_key(shard, PROGRESS_TABLE, &[]))?;
    let progress = progress.as_deref().map(Progress::decode).transpose();
    let (intent, layout) = match progress.map_err(|error| RowError::Record(error.to_string()))? {
        // A shard that was never used. If it has rows, their digest is not zero.
        None => (Intent::default(), None),
        Some(Progress::Intent(intent)) => (intent, None),
        Some(Progress::WithLayout(intent, layout)) => (intent, Some(layout)),
        Some(Progress::Rebuilding) => {
            let detail = "a rebuild of the shard was interrupted";
            return Err(RowError::Record(detail.to_owned()));
        },
    };
    let is_upgraded = layout.is_some();
    let is_verified = !(may_defer && is_upgraded);
    let layout = layout.unwrap_or_default();

    let mut sections = layout.untouched;
    let mut sled_digest = Digest(intent.untouched_digest);
    let mut is_complete = !intent.has_more;
    for row in &intent.touched_rows {
        let key = [&shard.0.to_be_bytes(), row.key.as_slice()].concat();
        let hash = hash_stored(rows, &key)?;
        if hash != row.old_hash && hash != row.new_hash {
            let detail = "a row of the last batch is neither old nor new";
            return Err(RowError::Record(detail.to_owned()));
        }
        is_complete &= hash == row.new_hash;
        sections.replace(&key, None, hash);
        sled_digest = sled_digest.plus(hash.unwrap_or(0));
    }

    if is_verified {
        sections = sum_rows(rows, shard, &shard.0.to_be_bytes())?;
    }
    let floor_hash = hash_stored(rows, &floor_key(shard))?.unwrap_or(0);
    if sections.total() != sled_digest || sections.get(FLOOR_SECTION) != Digest(floor_hash) {
        return Err(RowError::Record(MISMATCH.to_owned()));
    }

    let (index, meta, changes) = if is_complete {
        (intent.index, intent.meta, layout.changes)
    } else {
        let changes = layout.changes_before;
        (intent.index_before, intent.meta_before, changes)
    };
    let digest = sled_digest.plus(changes.digest.0);
    Ok(Loaded {
        mark: AppliedMark {
            index,
            digest,
            meta,
        },
        sections,
        changes,
        is_verified,
        is_upgraded,
    })
}

fn hash_stored(rows: &Rows, row_key: &[u8]) -> Result<Option<u128>, RowError> {
    let (table, key) = split_row_key(row_key);
    let value = rows.get(row_key)?;
    Ok(value.map(|value| digest::hash_row(table, key, &value)))
}

/// Computes the digests of the rows with this prefix, except the progress record.
fn sum_rows(rows: &Rows, shard: ShardId, prefix: &[u8]) -> Result<Sections, RowError> {
    let mut sections = Sections::default();
    let mut after = row_key(shard, PROGRESS_TABLE, &[]);
    loop {
        let mut page = rows.scan(prefix, Some(&after), PAGE)?;
        for (row_key, value) in &page {
            let (table, key) = split_row_key(row_key);
            sections.replace(row_key, None, Some(digest::hash_row(table, key, value)));
        }
        let is_full = page.len() == PAGE;
        match page.pop() {
            Some((last_key, _)) if is_full => after = last_key,
            Some(_) | None => return Ok(sections),
        }
    }
}

impl StateStore {
    /// Verifies the tables of a shard that nothing has read since the start. Slow: reads their rows.
    pub fn verify(&self, shard: ShardId) -> Result<(), StateError> {
        let mut tables = Table::ALL.into_iter();
        tables.try_for_each(|table| self.verify_table(shard, table))
    }

    /// Must precede each read. A write needs no verification, because it preserves the difference
    /// between the digest and the rows.
    pub(super) fn verify_table(&self, id: ShardId, table: Table) -> Result<(), StateError> {
        let shard = self.intact_shard(id)?;
        let is_verified =
            || shard.unverified_tables.load(Ordering::Acquire) & table_bit(table) == 0;
        if is_verified() {
            return Ok(());
        }

        block_in_place(|| {
            let applied = shard.applied.lock();
            if is_verified() {
                return Ok(());
            }
            self.intact_shard(id)?;
            self.with_rows(id, |rows| {
                self.ensure_not_behind(id)?;
                let found = sum_rows(rows, id, &row_key(id, table as u8, &[]))?;
                if found.get(table as u8) != applied.sections.get(table as u8) {
                    return Err(RowError::Record(format!("table {table:?}: {MISMATCH}")));
                }
                Ok(())
            })?;
            shard
                .unverified_tables
                .fetch_and(!table_bit(table), Ordering::Release);
            Ok(())
        })
    }
}

/// Async tasks read the store directly, and a large table must not stall their worker's other tasks.
fn block_in_place<T>(call: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(call),
        Ok(_) | Err(_) => call(),
    }
}

/// Removes all rows of a shard from sled, except the progress record.
pub(super) fn clear(rows: &Rows, shard: ShardId) -> Result<(), RowError> {
    for table in 1..=u8::MAX {
        loop {
            let keys = rows.keys(&row_key(shard, table, &[]), PAGE)?;
            for key in &keys {
                rows.remove(key)?;
            }
            if keys.len() < PAGE {
                break;
            }
        }
    }
    Ok(())
}
