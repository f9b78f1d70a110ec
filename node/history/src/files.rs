//! The folders of the history and the names of their files.

use std::{
    collections::BTreeSet,
    fs::{self, DirBuilder, File, OpenOptions},
    io,
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use metrics::counter;
use parking_lot::Mutex;
use umbel_core::time::Timestamp;

use crate::{key::DAY, metrics::DAMAGED};

const ENDING: &str = ".db";
/// A file that could not be written to any more. It stays for its time, in case somebody wants to mend it.
const SET_ASIDE: &str = ".damaged";
/// What SQLite keeps beside a file.
const COMPANIONS: [&str; 2] = ["-wal", "-shm"];

/// A folder of the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// Reports as they came.
    Samples,
    /// Presence, and whatever else the cluster noted of devices.
    Changes,
    /// Events of streams. Apart from changes, because devices decide how many there are.
    Events,
    /// What is left of samples.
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
    /// The day after its last.
    pub(crate) end_day: u64,
    pub(crate) path: PathBuf,
    pub(crate) is_set_aside: bool,
}

/// The files of one part.
#[derive(Debug)]
pub(crate) struct Folder {
    pub(crate) part: Part,
    pub(crate) path: PathBuf,
    /// Files whose damage is in the log already.
    told: Mutex<BTreeSet<PathBuf>>,
}

impl Folder {
    pub(crate) fn new(root: &Path, part: Part) -> Self {
        Self {
            part,
            path: root.join(part.name()),
            told: Mutex::default(),
        }
    }

    /// The file that a day belongs to, whether it is there or not.
    pub(crate) fn period(&self, day: u64) -> Period {
        let date = Timestamp::from_millis(day.saturating_mul(DAY)).rfc3339();
        let (first_day, end_day, length) = if self.part == Part::Hourly {
            let first = first_of_month(day);
            (first, first_of_month(first + 31), "2026-12".len())
        } else {
            (day, day + 1, "2026-12-05".len())
        };
        let name = date.get(..length).unwrap_or_default();
        Period {
            first_day,
            end_day,
            path: self.path.join(format!("{name}{ENDING}")),
            is_set_aside: false,
        }
    }

    /// Its files, the oldest first.
    pub(crate) fn periods(&self) -> io::Result<Vec<Period>> {
        let names = self.names()?.into_iter();
        let periods = names.filter_map(|name| {
            let aside = name.strip_suffix(SET_ASIDE);
            let date = aside.unwrap_or(&name).strip_suffix(ENDING)?;
            let day = if self.part == Part::Hourly { "-01" } else { "" };
            let start = Timestamp::parse(&format!("{date}{day}T00:00:00Z"))?;
            Some(Period {
                path: self.path.join(&name),
                is_set_aside: aside.is_some(),
                ..self.period(start.millis() / DAY)
            })
        });
        let mut periods: Vec<_> = periods.collect();
        periods.sort();
        Ok(periods)
    }

    /// The names of all that is in it. A folder is made when it is first needed.
    pub(crate) fn names(&self) -> io::Result<Vec<String>> {
        let entries = match fs::read_dir(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
        names.collect()
    }

    /// The size of all that is in it.
    pub(crate) fn bytes(&self) -> u64 {
        let names = self.names().unwrap_or_default().into_iter();
        let files = names.filter_map(|name| fs::metadata(self.path.join(name)).ok());
        files.map(|file| file.len()).sum()
    }

    /// Creates a file in it that only this user may read, or empties one.
    pub(crate) fn create(&self, path: &Path) -> io::Result<File> {
        let mut folder = DirBuilder::new();
        folder.recursive(true).mode(0o700).create(&self.path)?;
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        options.open(path)
    }

    /// Makes the names of its files durable.
    pub(crate) fn sync(&self) -> io::Result<()> {
        File::open(&self.path)?.sync_all()
    }

    /// Says once that a file is damaged.
    pub(crate) fn tell_damage(&self, path: &Path, error: &dyn std::fmt::Display) {
        if self.told.lock().insert(path.to_owned()) {
            counter!(DAMAGED).increment(1);
            let path = path.display();
            tracing::error!(%path, %error, "a history file is damaged: queries skip the unreadable part");
        }
    }

    /// Makes way for a new file of the same period.
    pub(crate) fn set_aside(&self, path: &Path, error: &dyn std::fmt::Display) -> io::Result<()> {
        self.tell_damage(path, error);
        fs::rename(path, with_ending(path, SET_ASIDE))?;
        remove(path)
    }
}

/// Removes a file with what SQLite keeps beside it, as far as they are there.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    for ending in std::iter::once("").chain(COMPANIONS) {
        match fs::remove_file(with_ending(path, ending)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {},
        }
    }
    Ok(())
}

pub(crate) fn with_ending(path: &Path, ending: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(ending);
    name.into()
}

fn first_of_month(day: u64) -> u64 {
    let date = Timestamp::from_millis(day.saturating_mul(DAY)).rfc3339();
    let of_month = date.get(8..10).and_then(|text| text.parse::<u64>().ok());
    (day + 1).saturating_sub(of_month.unwrap_or(1))
}
