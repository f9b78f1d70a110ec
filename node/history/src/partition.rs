//! One SQLite file: the chunks of a day, or the hourly rows of a month. All SQL is here.

use std::{fs, path::Path, time::Duration};

use rusqlite::{Connection, OpenFlags, OptionalExtension as _, params};

use crate::{
    codec::row::Dictionary,
    error::FileError,
    files::{self, Folder},
    key::{self, Key, KeyRange, LATE, WINDOWS_PER_DAY},
};

/// `user_version` of our files.
const FORMAT: i64 = 1;

const SCHEMA: &str = "
    PRAGMA journal_mode = MEMORY;
    PRAGMA synchronous = OFF;
    CREATE TABLE data (id INTEGER PRIMARY KEY, bytes BLOB NOT NULL);
    CREATE TABLE late (key INTEGER, id INTEGER, first INTEGER, last INTEGER, PRIMARY KEY (key, id)) WITHOUT ROWID;
    CREATE TABLE names (number INTEGER PRIMARY KEY, name TEXT NOT NULL);
    CREATE TABLE marks (name TEXT PRIMARY KEY, value INTEGER NOT NULL) WITHOUT ROWID;
    PRAGMA user_version = 1;
    PRAGMA journal_mode = WAL;";

/// Readers and the single writer block each other only while the last connection checkpoints the
/// file on close.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);

/// A checkpoint blocks the writer while it waits for readers.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(1);

/// Marks for the earliest and latest time in late chunks.
const LATE_FIRST: &str = "late_first";
const LATE_LAST: &str = "late_last";
/// Mark that is 1 once all chunks are rolled up into hourly rows.
const ROLLED_UP: &str = "rolled_up";

/// An open file within one transaction. A reader sees a snapshot from the time of opening. Writes
/// take effect at [`Self::commit`].
#[derive(Debug)]
pub(crate) struct Partition {
    connection: Connection,
    pub(crate) dictionary: Dictionary,
    /// Number of dictionary names already stored in the file.
    stored_names: usize,
    /// Time range of the late chunks.
    late_range: Option<(u64, u64)>,
}

impl Partition {
    /// Opens a file for reading. Returns `None` if it does not exist.
    pub(crate) fn open_for_read(path: &Path) -> Result<Option<Self>, FileError> {
        match Self::open(path, "BEGIN") {
            // Retention deleted the file in the meantime.
            Err(_) if !path.exists() => Ok(None),
            opened => opened.map(Some),
        }
    }

    /// Opens a file for writing, and creates it if needed.
    pub(crate) fn open_for_write(folder: &Folder, path: &Path) -> Result<Self, FileError> {
        if !path.exists() {
            // Create it under a temporary name, so that a file without tables always indicates
            // corruption.
            let temp_path = folder.path.join("new.tmp");
            files::remove(&temp_path)?;
            let file = folder.create(&temp_path)?;
            connect(&temp_path)?.execute_batch(SCHEMA)?;
            file.sync_all()?;
            drop(file);

            files::remove(path)?;
            fs::rename(&temp_path, path)?;
            folder.sync()?;
        }

        Self::open(path, "PRAGMA synchronous = FULL; BEGIN IMMEDIATE")
    }

    /// Opens a file for writing, and overwrites all pages of its rows with zeros. Readers see the
    /// old rows until the commit.
    ///
    /// Deleting single rows would leave the stale copies that page splits have made. `VACUUM` would
    /// need space in the system's temporary directory.
    pub(crate) fn begin_rewrite(path: &Path) -> Result<Self, FileError> {
        let begin = "PRAGMA synchronous = FULL; PRAGMA secure_delete = ON; BEGIN IMMEDIATE";
        let partition = Self::open(path, begin)?;

        // Free pages can have old rows too. These rows occupy them, so that the deletion covers them.
        let free_pages: i64 =
            partition
                .connection
                .query_row("PRAGMA freelist_count", [], |row| row.get(0))?;
        for id in -free_pages..0 {
            partition.execute("INSERT INTO data VALUES (?1, zeroblob(4096))", [id])?;
        }
        partition.connection.execute_batch("DELETE FROM data")?;
        Ok(partition)
    }

    pub(crate) fn commit_rewrite(self) -> Result<(), FileError> {
        let delete = "DELETE FROM late WHERE id NOT IN (SELECT id FROM data)";
        self.connection.execute_batch(delete)?;
        self.commit()
    }

    /// Moves the write-ahead log into the file, and empties it. Returns `false` if a reader still
    /// needs old pages.
    pub(crate) fn checkpoint(path: &Path) -> Result<bool, FileError> {
        let connection = connect(path)?;
        connection.busy_timeout(CHECKPOINT_TIMEOUT)?;
        let is_blocked: bool =
            connection.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| row.get(0))?;
        Ok(!is_blocked)
    }

    fn open(path: &Path, begin_sql: &str) -> Result<Self, FileError> {
        let connection = connect(path)?;
        connection.execute_batch(begin_sql)?;
        let format: i64 = connection.query_row("PRAGMA user_version", [], |row| row.get(0))?;
        if format != FORMAT {
            return Err(FileError::Format);
        }

        let mut dictionary = Dictionary::default();
        {
            let mut names = connection.prepare("SELECT name FROM names ORDER BY number")?;
            for name in names.query_map([], |row| row.get::<_, String>(0))? {
                dictionary.add(&name?);
            }
        }

        let mut partition = Self {
            connection,
            stored_names: dictionary.names().len(),
            dictionary,
            late_range: None,
        };
        partition.late_range = partition
            .metadata_value(LATE_FIRST)?
            .zip(partition.metadata_value(LATE_LAST)?);
        Ok(partition)
    }

    /// Commits the transaction durably.
    pub(crate) fn commit(self) -> Result<(), FileError> {
        let names = (1_i64..).zip(self.dictionary.names());
        for (number, name) in names.skip(self.stored_names) {
            let insert = "INSERT INTO names VALUES (?1, ?2)";
            self.execute(insert, params![number, name.as_ref()])?;
        }
        if let Some((first, last)) = self.late_range {
            self.set_metadata_value(LATE_FIRST, first)?;
            self.set_metadata_value(LATE_LAST, last)?;
        }
        Ok(self.connection.execute_batch("COMMIT")?)
    }

    /// Adds a chunk with records from `first_time` to `last_time`.
    pub(crate) fn add_chunk(
        &mut self,
        window: u64,
        key: Key,
        first_time: u64,
        last_time: u64,
        row: &[u8],
    ) -> Result<(), FileError> {
        let on_time_range = key::on_time_range(window);
        let is_late = first_time < on_time_range.0 || last_time >= on_time_range.1;
        let mut id = key.chunk_id(window) | if is_late { LATE } else { 0 };

        let insert = "INSERT OR IGNORE INTO data VALUES (?1, ?2)";
        if self.execute(insert, params![id, row])? == 0 {
            let next_id_query = "SELECT max(id) + 1 FROM data WHERE id BETWEEN ?1 AND ?2";
            let mut next_id_query = self.connection.prepare_cached(next_id_query)?;
            id = next_id_query.query_row([id, id + (LATE - 2)], |row| row.get(0))?;
            self.execute("INSERT INTO data VALUES (?1, ?2)", params![id, row])?;
        }

        if is_late {
            let entry = [
                key.number(),
                id,
                first_time.cast_signed(),
                last_time.cast_signed(),
            ];
            self.execute("INSERT INTO late VALUES (?1, ?2, ?3, ?4)", entry)?;
            let (lowest, highest) = self.late_range.unwrap_or((first_time, last_time));
            self.late_range = Some((lowest.min(first_time), highest.max(last_time)));
        }
        Ok(())
    }

    /// Writes a row. Idempotent.
    pub(crate) fn put(&self, id: i64, row: &[u8]) -> Result<(), FileError> {
        let sql = "INSERT OR REPLACE INTO data VALUES (?1, ?2)";
        self.execute(sql, params![id, row]).map(drop)
    }

    /// Visits the rows in an inclusive ID range.
    pub(crate) fn rows(
        &self,
        ids: (i64, i64),
        mut visit: impl FnMut(i64, &[u8]),
    ) -> Result<(), FileError> {
        let select = "SELECT id, bytes FROM data WHERE id BETWEEN ?1 AND ?2";
        let mut select = self.connection.prepare_cached(select)?;
        let mut rows = select.query([ids.0, ids.1])?;
        while let Some(row) = rows.next()? {
            let bytes = row.get_ref(1)?.as_blob().map_err(rusqlite::Error::from)?;
            visit(row.get(0)?, bytes);
        }
        Ok(())
    }

    /// Returns the ID, first time and last time of each late chunk in `keys` that overlaps the
    /// half-open time range.
    pub(crate) fn late_chunks(
        &self,
        keys: KeyRange,
        (from, to): (u64, u64),
    ) -> Result<Vec<(i64, u64, u64)>, FileError> {
        let overlaps = |(first, last): (u64, u64)| last >= from && first < to;
        if !self.late_range.is_some_and(overlaps) {
            return Ok(Vec::new());
        }

        let select = "SELECT id, first, last FROM late WHERE key BETWEEN ?1 AND ?2 AND last >= ?3 AND first < ?4";
        let mut select = self.connection.prepare_cached(select)?;
        let keys = keys.sql_bounds();
        let time = |time| i64::try_from(time).unwrap_or(i64::MAX);
        let chunks = select.query_map([keys.0, keys.1, time(from), time(to)], |row| {
            let time = |index: usize| row.get(index).map(i64::cast_unsigned);
            Ok((row.get(0)?, time(1)?, time(2)?))
        })?;
        Ok(chunks.collect::<Result<_, _>>()?)
    }

    /// The first and the last window of the day that has chunks.
    pub(crate) fn windows(&self) -> Result<Option<(u64, u64)>, FileError> {
        let select = "SELECT (SELECT min(id) FROM data), (SELECT max(id) FROM data)";
        let (first, last): (Option<i64>, Option<i64>) =
            self.connection
                .query_row(select, [], |row| Ok((row.get(0)?, row.get(1)?)))?;
        Ok(first.map(key::window_of).zip(last.map(key::window_of)))
    }

    /// Returns a half-open range that contains the time of every chunk in the file of `day`.
    pub(crate) fn time_range(&self, day: u64) -> (u64, u64) {
        let (from, _) = key::on_time_range(day * WINDOWS_PER_DAY);
        let (_, to) = key::on_time_range((day + 1) * WINDOWS_PER_DAY - 1);
        let (first, last) = self.late_range.unwrap_or((from, from));
        (from.min(first), to.max(last.saturating_add(1)))
    }

    /// Writes a consistent copy into an empty file. The writer of the original can continue.
    pub(crate) fn copy_to(self, target: &Path) -> Result<(), FileError> {
        // A relative name that starts with `file:` would be read as a URI.
        let name = std::path::absolute(target)?;
        self.connection.execute_batch("COMMIT")?;
        self.execute("VACUUM INTO ?1", [name.to_string_lossy()])?;
        Ok(
            connect(target)?
                .execute_batch("PRAGMA synchronous = OFF; PRAGMA journal_mode = WAL")?,
        )
    }

    /// Returns the last journal file whose records of `slot` are in this file.
    pub(crate) fn flushed_journal(&self, slot: usize) -> Result<u64, FileError> {
        Ok(self
            .metadata_value(&format!("flushed_{slot}"))?
            .unwrap_or(0))
    }

    pub(crate) fn set_flushed_journal(&self, slot: usize, journal: u64) -> Result<(), FileError> {
        self.set_metadata_value(&format!("flushed_{slot}"), journal)
    }

    pub(crate) fn is_rolled_up(&self) -> Result<bool, FileError> {
        Ok(self.metadata_value(ROLLED_UP)? == Some(1))
    }

    pub(crate) fn set_rolled_up(&self, is_rolled_up: bool) -> Result<(), FileError> {
        self.set_metadata_value(ROLLED_UP, is_rolled_up.into())
    }

    fn metadata_value(&self, name: &str) -> Result<Option<u64>, FileError> {
        let select = "SELECT value FROM marks WHERE name = ?1";
        let mut select = self.connection.prepare_cached(select)?;
        let value = select.query_row([name], |row| row.get(0)).optional()?;
        Ok(value.map(i64::cast_unsigned))
    }

    fn set_metadata_value(&self, name: &str, value: u64) -> Result<(), FileError> {
        let sql = "INSERT OR REPLACE INTO marks VALUES (?1, ?2)";
        self.execute(sql, params![name, value.cast_signed()])
            .map(drop)
    }

    fn execute(&self, sql: &str, values: impl rusqlite::Params) -> Result<usize, FileError> {
        Ok(self.connection.prepare_cached(sql)?.execute(values)?)
    }
}

fn connect(path: &Path) -> rusqlite::Result<Connection> {
    // Readers need write access too, because the last connection checkpoints the write-ahead log.
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(path, flags)?;
    connection.busy_timeout(BUSY_TIMEOUT)?;
    Ok(connection)
}
