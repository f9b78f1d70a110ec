//! Applies log entries to the rows and updates the digest.

use std::collections::BTreeMap;

use umbel_core::ids::ShardId;

use super::{
    progress::{ChangedRow, Intent, Progress},
    rows::{PROGRESS_TABLE, RowError, Rows, row_key, split_row_key},
    shard::Applied,
};
use crate::{
    crash, digest,
    state::Digest,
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

/// Applies the changes up to entry `index`; `applied` is brought up to date as far as rows were written. Returns how many
/// rows changed.
pub(super) fn apply(
    rows: &Rows,
    shard: ShardId,
    applied: &mut Applied,
    index: u64,
    meta: &[u8],
    plan: &Plan,
) -> Result<usize, RowError> {
    let changes = changes(rows, shard, applied, plan)?;
    let count = changes.len();
    let previous_position = (applied.mark.index, applied.mark.meta.clone());

    let mut remaining_changes = changes.into_iter().peekable();
    loop {
        let chunk: Vec<_> = remaining_changes.by_ref().take(INTENT_ROWS_MAX).collect();
        let has_more = remaining_changes.peek().is_some();
        let untouched_digest = chunk.iter().filter_map(|change| change.old_hash);
        let untouched_digest = untouched_digest.fold(applied.mark.digest, Digest::minus);
        let intent = Intent {
            index,
            meta: meta.to_vec(),
            index_before: previous_position.0,
            meta_before: previous_position.1.clone(),
            has_more,
            untouched_digest: untouched_digest.0,
            touched_rows: chunk.iter().map(touched).collect(),
        };

        put_progress(rows, shard, &Progress::Intent(intent))?;
        for change in chunk {
            write(rows, applied, change)?;
        }
        if !has_more {
            break;
        }
    }

    rows.sync_large_pages()?;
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
pub(super) fn plan(rows: &Rows, shard: ShardId, writes: &[Write]) -> Result<Plan, RowError> {
    let mut plan = BTreeMap::new();
    for write in writes {
        let key = row_key(shard, write.table as u8, &write.key);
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
            },
        }
    }
    Ok(plan)
}

/// Drops no-op changes, so that a replay writes no rows.
fn changes<'a>(
    rows: &Rows,
    shard: ShardId,
    applied: &mut Applied,
    plan: &'a Plan,
) -> Result<Vec<Change<'a>>, RowError> {
    debug_assert!(
        plan.keys()
            .all(|key| key.starts_with(&shard.0.to_be_bytes())),
        "own shard only"
    );
    let mut changes = Vec::with_capacity(plan.len());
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
