//! Applies log entries to the rows and updates the digest.

use std::collections::BTreeMap;

use umbel_core::ids::ShardId;

use super::{
    changes::offset_of,
    progress::{ChangedRow, Intent, Layout, Progress},
    rows::{PROGRESS_TABLE, RowError, Rows, row_key, split_row_key},
    shard::{Applied, Shard},
};
use crate::{
    crash, digest,
    table::{Operation, Write},
};

/// Maximum rows per intent. Larger batches are split, because sled would store a larger record in a
/// separate file.
const INTENT_ROWS_MAX: usize = 64;

/// The final value of each changed row, by whole key. `None` deletes the row.
pub(super) type Plan = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// A row that changes: its whole key, hash of the old value, new value and its hash.
#[derive(Clone, Copy)]
struct Change<'a> {
    row_key: &'a [u8],
    old_hash: Option<u128>,
    new_row: Option<(&'a [u8], u128)>,
}

/// The index and metadata of a log entry.
pub(super) type Position<'a> = (u64, &'a [u8]);

/// Applies the changes up to an entry; `applied` is brought up to date as far as rows were written. Returns how many
/// rows changed.
pub(super) fn apply(
    rows: &Rows,
    (id, shard): (ShardId, &Shard),
    applied: &mut Applied,
    (index, meta): Position<'_>,
    plan: &Plan,
    is_upgraded: bool,
) -> Result<usize, RowError> {
    let changes_before = shard.changes.extent();
    let staged = shard.changes.stage(rows, plan, is_upgraded)?;
    let other_rows = plan.iter().filter(|(key, _)| offset_of(key).is_none());
    let changes = changes(rows, applied, other_rows.chain(&staged.remainder))?;
    let count = changes.len() + staged.row_count;

    let mut remaining_changes = changes.into_iter().peekable();
    loop {
        let chunk: Vec<_> = remaining_changes.by_ref().take(INTENT_ROWS_MAX).collect();
        let has_more = remaining_changes.peek().is_some();
        let mut untouched = applied.sections.clone();
        for change in &chunk {
            untouched.replace(change.row_key, change.old_hash, None);
        }
        let intent = Intent {
            index,
            meta: meta.to_vec(),
            index_before: applied.mark.index,
            meta_before: applied.mark.meta.clone(),
            has_more,
            untouched_digest: untouched.total().0,
            touched_rows: chunk.iter().map(touched).collect(),
        };
        let layout = Layout {
            untouched,
            changes: staged.extent,
            changes_before,
        };

        put_progress(rows, id, &Progress::new(intent, layout, is_upgraded))?;
        for change in chunk {
            write(rows, applied, change)?;
        }
        if !has_more {
            break;
        }
    }

    rows.sync_large_pages_if_due()?;
    // After the rows in sled, so that a reader sees the log's new start before rows disappear.
    shard.changes.publish(staged.extent);
    applied.mark.digest = applied.sections.total().plus(staged.extent.digest.0);
    applied.mark.index = index;
    applied.mark.meta = meta.to_vec();
    Ok(count)
}

/// Writes the shard's progress record.
pub(super) fn put_progress(
    rows: &Rows,
    shard: ShardId,
    progress: &Progress,
) -> Result<(), RowError> {
    let bytes = progress
        .encode()
        .map_err(|error| RowError::Store(error.to_string()))?;
    rows.put(&row_key(shard, PROGRESS_TABLE, &[]), &bytes)
}

/// Computes the final value of each key that the writes touch.
pub(super) fn plan(
    rows: &Rows,
    (id, shard): (ShardId, &Shard),
    writes: &[Write],
) -> Result<Plan, RowError> {
    let mut plan = BTreeMap::new();
    for write in writes {
        let key = row_key(id, write.table as u8, &write.key);
        match &write.operation {
            Operation::Put(value) => {
                plan.insert(key, Some(value.clone()));
            },
            Operation::Delete => {
                plan.insert(key, None);
            },
            Operation::DeletePrefix => {
                let planned = plan.range_mut(key.clone()..);
                for (_, value) in planned.take_while(|(planned, _)| planned.starts_with(&key)) {
                    *value = None;
                }
                for existing in rows.keys(&key, usize::MAX)? {
                    plan.insert(existing, None);
                }
                for (existing, _) in shard.changes.scan(&key, None, usize::MAX)? {
                    plan.insert(existing, None);
                }
            },
        }
    }
    Ok(plan)
}

/// Drops no-op changes, so that a replay writes no rows.
fn changes<'a>(
    rows: &Rows,
    applied: &mut Applied,
    plan: impl Iterator<Item = (&'a Vec<u8>, &'a Option<Vec<u8>>)>,
) -> Result<Vec<Change<'a>>, RowError> {
    let mut changes = Vec::new();
    for (row_key, value) in plan {
        let old_value = rows.get(row_key)?;
        if old_value == *value {
            continue;
        }

        let (table, key) = split_row_key(row_key);
        let old_hash = old_value
            .as_ref()
            .map(|old_value| digest::hash_row(table, key, old_value));
        if let Some(pinned) = &mut applied.pinned {
            pinned.save(row_key, old_value);
        }
        let new_row = value.as_deref().map(|value| {
            let hash = digest::hash_row(table, key, value);
            (value, hash)
        });
        changes.push(Change {
            row_key,
            old_hash,
            new_row,
        });
    }
    Ok(changes)
}

fn touched(change: &Change<'_>) -> ChangedRow {
    // Strip the shard prefix, which the progress record's key already has.
    let key = change.row_key.get(2..).unwrap_or_default().to_vec();
    let new_hash = change.new_row.as_ref().map(|(_, hash)| *hash);
    ChangedRow {
        key,
        old_hash: change.old_hash,
        new_hash,
    }
}

fn write(rows: &Rows, applied: &mut Applied, change: Change<'_>) -> Result<(), RowError> {
    let Change {
        row_key,
        old_hash,
        new_row,
    } = change;
    let new_hash = new_row.as_ref().map(|(_, new_hash)| *new_hash);
    crash::point("state.row.before");
    match &new_row {
        Some((value, _)) => rows.put(row_key, value)?,
        None => rows.remove(row_key)?,
    }
    applied.update_digests(row_key, old_hash, new_hash);
    Ok(())
}
