//! Shard integrity check.

use umbel_core::ids::ShardId;

use super::{
    progress::{Intent, IntentVerifier, Progress},
    rows::{PROGRESS_TABLE, RowError, Rows, row_key, split_row_key},
};
use crate::{digest, state::AppliedMark};

/// Rows read at a time.
pub(super) const PAGE: usize = 512;

/// Verifies that all rows are present and intact, and returns the applied position.
pub(super) fn check(rows: &Rows, shard: ShardId) -> Result<AppliedMark, RowError> {
    let progress_key = row_key(shard, PROGRESS_TABLE, &[]);
    let progress = match rows.get(&progress_key)? {
        Some(bytes) => {
            Progress::decode(&bytes).map_err(|error| RowError::Record(error.to_string()))?
        },
        // a shard never touched; if it has rows, their digest will not be zero
        None => Progress::Intent(Intent::default()),
    };
    let Progress::Intent(intent) = progress else {
        return Err(RowError::Record(
            "a rebuild of the shard was interrupted".to_owned(),
        ));
    };

    let mut verifier = IntentVerifier::new(intent);
    for_each_row(rows, shard, |key, value| {
        let (table, key_in_table) = split_row_key(key);
        verifier.add_row(
            key.get(2..).unwrap_or_default(),
            digest::hash_row(table, key_in_table, value),
        );
        Ok(())
    })?;
    verifier.finish().map_err(RowError::Record)
}

/// Calls `visit` with the full key and the value of every row except the progress record.
pub(super) fn for_each_row(
    rows: &Rows,
    shard: ShardId,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), RowError>,
) -> Result<(), RowError> {
    let prefix = shard.0.to_be_bytes();
    let mut after = row_key(shard, PROGRESS_TABLE, &[]);
    loop {
        let page = rows.scan(&prefix, Some(&after), PAGE)?;
        for (key, value) in &page {
            visit(key, value)?;
        }
        match page.into_iter().next_back() {
            Some((last_key, _)) => after = last_key,
            None => return Ok(()),
        }
    }
}

/// Removes all rows of a shard except the progress record.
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
