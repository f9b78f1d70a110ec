//! Copies of the files of a running history. All calls block.

use std::{
    fs::{self, File},
    io,
    path::Path,
};

use serde::{Deserialize, Serialize};

use crate::{
    FilePath, Inherited,
    error::FileError,
    files::{self, JOURNAL_SUFFIX, Part},
    partition::Partition,
};

/// A group of files. Records only move on to a later stage, which remembers what it has received.
/// A copy therefore has each record once, if it lists a stage after it has copied the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    Journals,
    Days,
    Months,
}

impl Stage {
    pub const ALL: [Self; 3] = [Self::Journals, Self::Days, Self::Months];
}

/// The contents of a file at one moment.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Snapshot<T = File> {
    Open(T),
    /// The file has expired, or its records have moved to the next stage.
    Deleted,
    Damaged,
}

impl Inherited {
    /// Lists the relative paths of a stage's files.
    pub fn list(&self, origin: Option<u64>, stage: Stage) -> io::Result<Vec<String>> {
        let root = self.root(origin);
        let paths = FilePath::list(&root)?
            .into_iter()
            .filter(|path| match stage {
                Stage::Journals => path.name.ends_with(JOURNAL_SUFFIX),
                Stage::Days => path.part != Part::Hourly && path.period(&root).is_some(),
                Stage::Months => path.part == Part::Hourly && path.period(&root).is_some(),
            });
        Ok(paths.map(|path| path.to_string()).collect())
    }

    /// Opens a listed file. A database needs disk space for a copy until the snapshot is dropped.
    pub fn snapshot(&self, origin: Option<u64>, path: &str) -> io::Result<Snapshot> {
        let root = self.root(origin);
        let path = FilePath::parse(path)?;
        let source = path.resolve(&root);
        let opened = match path.period(&root) {
            Some(period) if period.is_set_aside => return Ok(Snapshot::Damaged),
            Some(_) => self.copy_database(&path, &root),
            // A journal only grows, and its replay ignores an incomplete last batch.
            None => File::open(&source).map_err(FileError::from),
        };

        match opened {
            Ok(file) => Ok(Snapshot::Open(file)),
            Err(_) if !source.try_exists()? => Ok(Snapshot::Deleted),
            Err(error) if error.is_corruption() => Ok(Snapshot::Damaged),
            Err(error) => Err(io::Error::other(format!("{}: {error}", source.display()))),
        }
    }

    fn copy_database(&self, path: &FilePath, root: &Path) -> Result<File, FileError> {
        let _guard = self.snapshot_lock.lock();
        let source = path.resolve(root);
        let target = self.root(None).join("snapshot.tmp");
        files::remove(&target)?;
        self.check_space(fs::metadata(&source)?.len())?;

        let partition = Partition::open_for_read(&source)?;
        let partition = partition.ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))?;
        path.folder(root).create(&target)?;
        let result = partition
            .copy_to(&target)
            .and_then(|()| Ok(File::open(&target)?));
        files::remove(&target)?;
        result
    }
}
