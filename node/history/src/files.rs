//! Directory layout and file names of the history.

use std::{
    collections::BTreeSet,
    fs::{self, DirBuilder, File, OpenOptions},
    io,
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use metrics::{counter, gauge};
use parking_lot::Mutex;
use umbel_core::time::Timestamp;

use crate::{
    key::DAY,
    metrics::{BYTES, DAMAGED},
};

const DB_SUFFIX: &str = ".db";
pub(crate) const JOURNAL_SUFFIX: &str = ".journal";
/// Suffix of a file that is too corrupt to write to. It stays until its retention ends, to allow
/// manual repair.
const DAMAGED_SUFFIX: &str = ".damaged";
/// Suffixes of SQLite's auxiliary files.
const SQLITE_AUX_SUFFIXES: [&str; 2] = ["-wal", "-shm"];

/// A kind of history data. Each has its own directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// Raw reports.
    Samples,
    /// Presence changes and other device events that the cluster records.
    Changes,
    /// Stream events. Separate from changes, because devices control their volume.
    Events,
    /// Hourly rollups of samples.
    Hourly,
}

impl Part {
    pub(crate) const ALL: [Self; 4] = [Self::Samples, Self::Changes, Self::Events, Self::Hourly];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Samples => "samples",
            Self::Changes => "changes",
            Self::Events => "events",
            Self::Hourly => "hourly",
        }
    }
}

/// A file with the rows of a day, or of a month.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Period {
    /// Days since 1970.
    pub(crate) first_day: u64,
    /// Exclusive end, in days since 1970.
    pub(crate) end_day: u64,
    pub(crate) path: PathBuf,
    pub(crate) is_set_aside: bool,
}

/// The files of one part.
#[derive(Debug)]
pub(crate) struct Folder {
    pub(crate) part: Part,
    pub(crate) path: PathBuf,
    /// Files whose corruption is already logged.
    logged_corrupt: Mutex<BTreeSet<PathBuf>>,
    /// This folder's share of the size gauge, to which all stores of a node contribute.
    reported_bytes: Mutex<f64>,
}

impl Folder {
    pub(crate) fn new(root: &Path, part: Part) -> Self {
        Self {
            part,
            path: root.join(part.name()),
            logged_corrupt: Mutex::default(),
            reported_bytes: Mutex::default(),
        }
    }

    /// Returns the file that covers `day`. It may not exist.
    pub(crate) fn period(&self, day: u64) -> Period {
        let date = Timestamp::from_millis(day.saturating_mul(DAY)).rfc3339();
        let (first_day, end_day, name_length) = if self.part == Part::Hourly {
            let month_start = first_of_month(day);
            (
                month_start,
                first_of_month(month_start + 31),
                "2026-12".len(),
            )
        } else {
            (day, day + 1, "2026-12-05".len())
        };

        let name = date.get(..name_length).unwrap_or_default();
        Period {
            first_day,
            end_day,
            path: self.path.join(format!("{name}{DB_SUFFIX}")),
            is_set_aside: false,
        }
    }

    /// Lists the files, oldest first.
    pub(crate) fn periods(&self) -> io::Result<Vec<Period>> {
        let names = self.names()?.into_iter();
        let mut periods: Vec<_> = names.filter_map(|name| self.parse_period(&name)).collect();
        periods.sort();
        Ok(periods)
    }

    /// Returns `None` unless `name` is the file of a day or a month.
    pub(crate) fn parse_period(&self, name: &str) -> Option<Period> {
        let undamaged_name = name.strip_suffix(DAMAGED_SUFFIX);
        let date = undamaged_name.unwrap_or(name).strip_suffix(DB_SUFFIX)?;
        let day_suffix = if self.part == Part::Hourly { "-01" } else { "" };
        let start = Timestamp::parse(&format!("{date}{day_suffix}T00:00:00Z"))?;
        Some(Period {
            path: self.path.join(name),
            is_set_aside: undamaged_name.is_some(),
            ..self.period(start.millis() / DAY)
        })
    }

    /// Lists all entry names. The directory is created lazily, so a missing one counts as empty.
    pub(crate) fn names(&self) -> io::Result<Vec<String>> {
        let entries = match fs::read_dir(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
        names.collect()
    }

    /// Returns the total size of the files, and updates the gauge.
    pub(crate) fn measure_size(&self) -> u64 {
        let names = self.names().unwrap_or_default().into_iter();
        // During a purge, a write-ahead log is as large as its file. That must not evict history.
        let names = names.filter(|name| !name.ends_with("-wal"));
        let files = names.filter_map(|name| fs::metadata(self.path.join(name)).ok());
        let bytes: u64 = files.map(|file| file.len()).sum();
        #[expect(clippy::cast_precision_loss, reason = "far below 2^52")]
        let current = bytes as f64;
        let previous = std::mem::replace(&mut *self.reported_bytes.lock(), current);
        gauge!(BYTES, "part" => self.part.name()).increment(current - previous);
        bytes
    }

    /// Creates a file with mode 0600, or truncates an existing one.
    pub(crate) fn create(&self, path: &Path) -> io::Result<File> {
        let mut dir_builder = DirBuilder::new();
        dir_builder.recursive(true).mode(0o700).create(&self.path)?;
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        options.open(path)
    }

    /// Syncs the directory, which makes its entries durable.
    pub(crate) fn sync(&self) -> io::Result<()> {
        File::open(&self.path)?.sync_all()
    }

    /// Logs and counts a corrupt file, once per file.
    pub(crate) fn report_corruption(&self, path: &Path, error: &dyn std::fmt::Display) {
        if self.logged_corrupt.lock().insert(path.to_owned()) {
            counter!(DAMAGED).increment(1);
            let path = path.display();
            tracing::error!(%path, %error, "a history file is damaged: queries skip the unreadable part");
        }
    }

    /// Renames a corrupt file, so that a new one can be created for the same period.
    pub(crate) fn quarantine(&self, path: &Path, error: &dyn std::fmt::Display) -> io::Result<()> {
        self.report_corruption(path, error);
        fs::rename(path, with_suffix(path, DAMAGED_SUFFIX))?;
        remove(path)
    }
}

/// Lists the entries of a directory whose names are numbers, in ascending order.
pub(crate) fn numbered_entries(directory: &Path) -> io::Result<Vec<u64>> {
    let not_found_kinds = [io::ErrorKind::NotFound, io::ErrorKind::NotADirectory];
    let entries = match fs::read_dir(directory) {
        Err(error) if not_found_kinds.contains(&error.kind()) => return Ok(Vec::new()),
        entries => entries?.collect::<Result<Vec<_>, _>>()?,
    };
    let parse_number = |entry: &fs::DirEntry| entry.file_name().to_str()?.parse().ok();
    let mut numbers: Vec<_> = entries.iter().filter_map(parse_number).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// Removes a database and its auxiliary files, if they exist.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    for suffix in std::iter::once("").chain(SQLITE_AUX_SUFFIXES) {
        match fs::remove_file(with_suffix(path, suffix)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {},
        }
    }
    Ok(())
}

pub(crate) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

fn first_of_month(day: u64) -> u64 {
    let date = Timestamp::from_millis(day.saturating_mul(DAY)).rfc3339();
    let day_of_month = date.get(8..10).and_then(|text| text.parse::<u64>().ok());
    (day + 1).saturating_sub(day_of_month.unwrap_or(1))
}
