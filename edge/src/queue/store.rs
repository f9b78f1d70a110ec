//! Access to the queue file: exclusive and durable transactions, with recovery and a retry after a failure.

use std::{
    fs::{self, File},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use rusqlite::{Connection, ErrorCode, OpenFlags, ffi};

use super::{
    repair,
    row::{FORMAT, Metadata, SCHEMA},
};
use crate::{
    Error, Result,
    files::{self, DiskReserve},
};

/// A commit is durable when it returns. The file shrinks with the queue. The write-ahead log is reused after 256 KiB, and the
/// cache has the same size.
const SETTINGS: &str = "
    PRAGMA synchronous = FULL; PRAGMA wal_autocheckpoint = 64; PRAGMA journal_size_limit = 524288; PRAGMA cache_size = -256;
    PRAGMA secure_delete = FAST; PRAGMA cell_size_check = ON; PRAGMA temp_store = MEMORY;";
/// Settings that must be applied when the file is created.
const CREATION_SETTINGS: &str = "PRAGMA page_size = 4096; PRAGMA auto_vacuum = FULL;";

#[derive(Debug)]
pub(super) struct Store {
    path: PathBuf,
    /// Locked during each access, so that a process can replace a damaged file that others have open.
    lock: File,
    /// The connection and the inode of its file.
    connection: Option<(Connection, u64)>,
    pub(super) reserve: DiskReserve,
}

/// Why an access failed.
pub(super) enum StoreError {
    Sqlite(rusqlite::Error),
    Other(Error),
}

impl From<rusqlite::Error> for StoreError {
    fn from(error: rusqlite::Error) -> Self {
        Self::Sqlite(error)
    }
}

impl From<Error> for StoreError {
    fn from(error: Error) -> Self {
        Self::Other(error)
    }
}

impl Store {
    pub(super) fn open(path: &Path) -> Result<Self> {
        let path = std::path::absolute(path).map_err(|error| Error::file(path, error))?;
        if path.is_dir() {
            return Err(Error::invalid(
                path.display(),
                "a queue is a file, and this is a folder",
            ));
        }

        files::create_folder(files::parent(&path))?;
        Ok(Self {
            lock: files::open(&files::with_suffix(&path, ".lock"))?,
            reserve: DiskReserve::for_queue(&path),
            connection: None,
            path,
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Runs `work` and its metadata changes in one transaction. `work` can be called more than once.
    pub(super) fn transact<T>(
        &mut self,
        may_use_reserve: bool,
        mut work: impl FnMut(&Connection, &mut Metadata) -> Result<T, StoreError>,
    ) -> Result<T> {
        self.lock.lock().map_err(|e| Error::file(&self.path, e))?;
        let result = if may_use_reserve {
            self.reserve
                .clone()
                .retry_on_disk_full(|| self.run_with_repair(&mut work))
        } else {
            self.run_with_repair(&mut work)
        };
        self.lock.unlock().map_err(|e| Error::file(&self.path, e))?;
        result
    }

    fn run_with_repair<T>(
        &mut self,
        work: &mut impl FnMut(&Connection, &mut Metadata) -> Result<T, StoreError>,
    ) -> Result<T> {
        let mut outcome = self.run_once(work);
        if let Err(StoreError::Sqlite(error)) = &outcome
            && is_corruption(error)
        {
            tracing::error!(path = %self.path.display(), %error, "the queue file is damaged; repairing it");
            self.connection = None;
            repair::begin(&self.path)?;
            outcome = self.run_once(work);
        }

        let outcome = outcome.map_err(|store_error| match store_error {
            StoreError::Other(error) => error,
            StoreError::Sqlite(error) => self.handle_error(&error),
        });
        if matches!(outcome, Err(Error::DiskFull { .. }))
            && self.connection.is_none()
            && !repair::has_begun(&self.path)?
            && let Ok(result) = self.run_exclusive(work)
        {
            return Ok(result);
        }
        outcome
    }

    /// Runs `work` in exclusive locking mode. SQLite needs disk space to share a file, but not to read it exclusively.
    fn run_exclusive<T>(
        &self,
        work: &mut impl FnMut(&Connection, &mut Metadata) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let mut db = Connection::open_with_flags(&self.path, flags)?;
        db.execute_batch("PRAGMA locking_mode = EXCLUSIVE")?;
        db.execute_batch(SETTINGS)?;
        commit(&mut db, &self.path, work)
    }

    /// Connects, and first repairs the file if necessary.
    fn reconnect(&self) -> Result<Connection, StoreError> {
        // The lock file is non-empty once the queue has been initialized. A power failure during
        // creation is not corruption.
        let was_initialized = self.lock.metadata().is_ok_and(|lock| lock.len() > 0);
        let is_empty = fs::metadata(&self.path).is_ok_and(|file| file.len() == 0);
        let is_lost = is_empty || !files::exists(&self.path)?;
        if was_initialized && is_lost && !repair::has_begun(&self.path)? {
            tracing::error!(path = %self.path.display(), "the queue file was emptied or deleted: its items are lost");
            files::open(&self.path)?;
            repair::begin(&self.path)?;
        }

        repair::finish(&self.path)?;
        let db = connect(&self.path)?;
        if !was_initialized {
            drop(self.lock.set_len(1));
        }
        Ok(db)
    }

    fn run_once<T>(
        &mut self,
        work: &mut impl FnMut(&Connection, &mut Metadata) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let inode = |path: &Path| fs::metadata(path).map(|file| file.ino());
        let connection = self.connection.take();
        let connection = connection
            .filter(|(_, old_inode)| inode(&self.path).is_ok_and(|current| current == *old_inode));
        let connection = if let Some(connection) = connection {
            connection
        } else {
            let db = self.reconnect()?;
            (
                db,
                inode(&self.path).map_err(|e| Error::file(&self.path, e))?,
            )
        };

        let (db, _) = self.connection.insert(connection);
        commit(db, &self.path, work)
    }

    fn handle_error(&mut self, error: &rusqlite::Error) -> Error {
        let path = self.path.clone();
        let code = error.sqlite_error().map(|error| error.extended_code.get());
        if matches!(code, Some(ffi::SQLITE_FULL | ffi::SQLITE_IOERR_SHMSIZE)) {
            if let Some((db, _)) = &self.connection {
                // After a checkpoint, the next write reuses space that the WAL already has.
                drop(db.execute_batch("PRAGMA wal_checkpoint(RESTART)"));
            }
            return Error::DiskFull { path };
        }

        self.connection = None;
        let reason = error.to_string();
        Error::Database { path, reason }
    }
}

fn commit<T>(
    db: &mut Connection,
    path: &Path,
    work: &mut impl FnMut(&Connection, &mut Metadata) -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    let transaction = db.transaction()?;
    let mut metadata = Metadata::read(&transaction)?;
    if metadata.format > FORMAT {
        let reason = "a later version of umbel-edge has written it";
        return Err(Error::invalid(path.display(), reason).into());
    }

    let old_metadata = metadata.clone();
    let result = work(&transaction, &mut metadata)?;
    if metadata != old_metadata {
        metadata.write(&transaction)?;
    }
    transaction.commit()?;
    Ok(result)
}

/// Opens a queue file, or creates an empty one.
pub(super) fn connect(path: &Path) -> Result<Connection, StoreError> {
    // Open the file only if it is new: closing a descriptor releases this process's SQLite locks on
    // it.
    if !files::exists(path)? {
        files::open(path)?;
        files::sync_folder(path)?;
    }

    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let mut db = Connection::open_with_flags(path, flags)?;
    db.execute_batch(SETTINGS)?;

    let count_tables = "SELECT count(*) FROM sqlite_schema WHERE name LIKE 'queue%'";
    if db.query_row(count_tables, [], |row| row.get::<_, i64>(0))? == 0 {
        db.execute_batch(CREATION_SETTINGS)?;
        let transaction = db.transaction()?;
        transaction.execute_batch(SCHEMA)?;
        let format = FORMAT;
        Metadata {
            format,
            ..Metadata::default()
        }
        .write(&transaction)?;
        transaction.commit()?;
    }

    db.execute_batch("PRAGMA journal_mode = WAL")?;
    Ok(db)
}

/// Whether an error means corruption. The SQL statements are valid, so the file causes any error that is not a system error.
pub(super) fn is_corruption(error: &rusqlite::Error) -> bool {
    error.sqlite_error_code().is_none_or(|code| {
        matches!(
            code,
            ErrorCode::DatabaseCorrupt
                | ErrorCode::NotADatabase
                | ErrorCode::ConstraintViolation
                | ErrorCode::TooBig
                | ErrorCode::Unknown
        )
    })
}
