//! Copies the readable items of a damaged queue file to a new file.
//!
//! The damaged file is named `….salvage` until the new one is complete, so that an interrupted repair restarts. It is then
//! renamed to `….damaged` and kept for inspection.

use std::{
    fs::{self, OpenOptions},
    os::unix::fs::FileExt as _,
    path::Path,
};

use rusqlite::{Connection, OpenFlags};

use super::{
    row::{FORMAT, Metadata, Row},
    store::{StoreError, connect},
};
use crate::{
    Error, Result,
    files::{self, with_suffix},
};

const SALVAGE: &str = ".salvage";
const PAGE_BYTES: usize = 4096;
/// Location of the page count in SQLite's header. If it is 0, SQLite uses the file size.
const PAGE_COUNT: std::ops::Range<usize> = 28..32;

/// Moves a damaged file aside. This store must have closed it.
pub(super) fn begin(path: &Path) -> Result<()> {
    let salvage_path = with_suffix(path, SALVAGE);
    if files::exists(&salvage_path)? {
        return Ok(());
    }
    files::rename(path, &salvage_path)
}

pub(super) fn has_begun(path: &Path) -> Result<bool> {
    files::exists(&with_suffix(path, SALVAGE))
}

/// Completes a repair, if one was started.
pub(super) fn finish(path: &Path) -> Result<(), StoreError> {
    let salvage_path = with_suffix(path, SALVAGE);
    if !files::exists(&salvage_path)? {
        return Ok(());
    }

    let wal = with_suffix(path, "-wal");
    if !files::exists(path)? && files::exists(&wal)? {
        files::rename(&wal, &with_suffix(&salvage_path, "-wal"))?;
    }
    for suffix in ["-wal", "-shm", "-journal", ""] {
        files::remove(&with_suffix(path, suffix))?;
    }

    drop(connect(path)?);
    let old_db = match open(&salvage_path) {
        Ok(old_db) => Some(old_db),
        Err(_unreadable) => {
            graft_first_page(path, &salvage_path)?;
            open(&salvage_path).ok()
        },
    };

    let old_metadata = old_db
        .as_ref()
        .and_then(|old_db| Metadata::read(old_db).ok());
    let old_metadata = old_metadata.unwrap_or_default();
    let mut metadata = Metadata {
        format: FORMAT,
        items: 0,
        bytes: 0,
        dead_letters: 0,
        dead_bytes: 0,
        repairs: old_metadata.repairs + 1,
        ..old_metadata.clone()
    };

    let mut new_db = connect(path)?;
    let transaction = new_db.transaction()?;
    if let Some(old_db) = old_db {
        copy_readable_rows(&old_db, &mut |row| metadata.insert(&transaction, row))?;
    }
    let saved_items = metadata.items;
    let lost_items = old_metadata.items.saturating_sub(metadata.items);
    metadata.dropped_damaged += lost_items;
    metadata.write(&transaction)?;
    transaction.commit()?;

    for suffix in ["-wal", "-shm"] {
        files::remove_quietly(&with_suffix(path, &format!(".damaged{suffix}")));
    }
    files::rename(&salvage_path, &with_suffix(path, ".damaged"))?;
    for suffix in ["-wal", "-shm"] {
        files::remove(&with_suffix(&salvage_path, suffix))?;
    }
    tracing::warn!(
        saved = saved_items,
        lost = lost_items,
        "queue file repaired"
    );
    Ok(())
}

/// Opens a damaged file, if its schema is readable.
fn open(path: &Path) -> rusqlite::Result<Connection> {
    let db = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
    // `writable_schema` lets SQLite read a file that is shorter than its header declares.
    db.execute_batch("PRAGMA writable_schema = ON; PRAGMA cache_size = -256")?;
    db.prepare("SELECT position, payload FROM queue_items")
        .map(drop)?;
    Ok(db)
}

/// Copies the first page of an empty queue over the damaged one. It holds the header and schema, which all queues share.
fn graft_first_page(empty_path: &Path, damaged_path: &Path) -> Result<()> {
    let mut page = fs::read(empty_path).map_err(|error| Error::file(empty_path, error))?;
    page.truncate(PAGE_BYTES);
    if let Some(page_count) = page.get_mut(PAGE_COUNT) {
        page_count.fill(0);
    }
    let file = OpenOptions::new().write(true).open(damaged_path);
    let result = file.and_then(|file| file.write_all_at(&page, 0));
    result.map_err(|error| Error::file(damaged_path, error))
}

type Keep<'a> = dyn FnMut(&Row) -> rusqlite::Result<()> + 'a;

/// Reads forward to a damaged page, skips ahead in growing steps until reads succeed, and then reads backward to the damage.
fn copy_readable_rows(old_db: &Connection, on_row: &mut Keep<'_>) -> rusqlite::Result<()> {
    const SCAN_FORWARD: &str = "SELECT * FROM queue_items WHERE position > ? ORDER BY position";
    const SCAN_BACKWARD: &str =
        "SELECT * FROM queue_items WHERE position <= ? ORDER BY position DESC";

    let mut from = 0_i64;
    let mut stride = 1_i64;
    loop {
        let (last_position, is_end) = scan(old_db, SCAN_FORWARD, from, on_row)?;
        if from > 0 && (last_position.is_some() || is_end) {
            scan(old_db, SCAN_BACKWARD, from, on_row)?;
        }

        if let Some(last_position) = last_position.filter(|last_position| *last_position > from) {
            from = last_position;
            stride = 1;
        }
        match from.checked_add(stride) {
            Some(next) if !is_end => (from, stride) = (next, stride.saturating_add(stride / 8 + 1)),
            _ => return Ok(()),
        }
    }
}

/// Keeps the valid rows of a query. Returns the last row's position, and whether the query completed.
fn scan(
    old_db: &Connection,
    sql: &str,
    from: i64,
    on_row: &mut Keep<'_>,
) -> rusqlite::Result<(Option<i64>, bool)> {
    let Ok(mut query) = old_db.prepare_cached(sql) else {
        return Ok((None, true));
    };

    let mut rows = query.query([from])?;
    let mut last_position = None;
    loop {
        match rows.next() {
            Ok(Some(columns)) => {
                if let Ok(row) = Row::read(columns) {
                    on_row(&row)?;
                    last_position = Some(row.position);
                }
            },
            end => return Ok((last_position, end.is_ok())),
        }
    }
}
