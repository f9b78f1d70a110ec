//! Disk space: the one place that decides what may still be written.
//!
//! A full disk is a state and not a fault. An engine that meets it in the middle of a write is hard to reason about, so
//! everybody asks here first, and room is given up in steps, the most dispensable writes first:
//!
//! | free space | new commands | entries of another owner | applying, snapshots, clean-up | votes |
//! | --- | --- | --- | --- | --- |
//! | the reserve or more | yes | yes | yes | yes |
//! | half of the reserve or more | no | yes | yes | yes |
//! | a quarter of it or more | no | no | yes | yes |
//! | less, or a write was refused | no | no | no | tried |
//!
//! What an owner let in before its disk was full still finds room with its followers. What frees room has the last of it,
//! and so has the entry that a new owner begins with, so that shards are read also where every disk is full. Other programs may take that too: then a write is refused by the system (full, over quota, read only), and free
//! space is believed again only after a trial write, which a thread of its own makes: it may take as long as a slow disk.

use std::{
    fmt,
    fs::{self, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU8, AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rustix::fs::StatVfsMountFlags;

use crate::metrics::space as names;

/// Answers how many bytes are free, or with a refusal ([`is_refusal`]) why nothing can be written. Tests bring their own.
pub type Probe = Arc<dyn Fn() -> io::Result<u64> + Send + Sync>;

/// Unless said otherwise, free space is asked for at most this often.
pub const PROBE_EVERY: Duration = Duration::from_millis(200);
/// A disk that refused a write is tried at every so many looks …
const LOOKS_BETWEEN_TRIALS: u32 = 5;
/// … with so much: a block or two may be found on any full disk.
const TRIAL_BYTES: usize = 1 << 20;
const TRIAL_FILE: &str = "room.tmp";
/// Folders of a data directory that may be links to other disks.
const LINKED: [&str; 2] = ["log", "state"];

/// What a write is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Purpose {
    /// Work that can be refused: commands.
    Command,
    /// Entries that another owner has let in.
    Replication,
    /// What is committed, and what frees room: applying, snapshots, clean-up.
    Upkeep,
}

/// How much may still be written: each level allows what those below it allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
enum Level {
    Nothing,
    Upkeep,
    Replication,
    Everything,
}

impl Level {
    fn allows(self, purpose: Purpose) -> bool {
        self >= match purpose {
            Purpose::Command => Self::Everything,
            Purpose::Replication => Self::Replication,
            Purpose::Upkeep => Self::Upkeep,
        }
    }

    fn of(number: u8) -> Self {
        [Self::Nothing, Self::Upkeep, Self::Replication]
            .into_iter()
            .find(|level| *level as u8 == number)
            .unwrap_or(Self::Everything)
    }
}

/// Watches the free space of a data directory.
pub struct Space {
    probe: Probe,
    /// Where trial writes go; without it every refusal is over when there is free space.
    dir: Option<PathBuf>,
    reserve_bytes: u64,
    every: Duration,
    level: AtomicU8,
    free_bytes: AtomicU64,
    refusals: AtomicU64,
    looked: Mutex<Looked>,
}

#[derive(Default)]
struct Looked {
    at: Option<Instant>,
    /// What the system said when it last refused a write, until a trial write succeeds.
    refused: Option<String>,
    /// The file system takes no writes at all: making room does not help.
    is_read_only: bool,
    tried_at: Option<Instant>,
    trial: Option<Trial>,
}

/// A trial write under way, and its outcome once there is one.
type Trial = Arc<Mutex<Option<io::Result<()>>>>;

impl fmt::Debug for Space {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Space")
            .field("reserve_bytes", &self.reserve_bytes)
            .field("free_bytes", &self.free_bytes)
            .field("level", &Level::of(self.level.load(Ordering::Relaxed)))
            .finish_non_exhaustive()
    }
}

/// A probe of the file system that holds `path`: what a process without privileges may still write.
pub fn probe_of(path: &Path) -> Probe {
    let path = path.to_owned();
    Arc::new(move || free_bytes(&path))
}

fn free_bytes(path: &Path) -> io::Result<u64> {
    let status = rustix::fs::statvfs(path)?;
    if status.f_flag.contains(StatVfsMountFlags::RDONLY) {
        return Err(io::ErrorKind::ReadOnlyFilesystem.into());
    }
    if status.f_files > 0 && status.f_favail == 0 {
        let why = "no file can be created: the file system has no inodes left";
        return Err(io::Error::new(io::ErrorKind::StorageFull, why));
    }
    Ok(status.f_bavail.saturating_mul(status.f_frsize))
}

/// The folders of a data directory that lie on different file systems.
fn places(dir: &Path) -> Vec<PathBuf> {
    let linked = LINKED.map(|name| dir.join(name));
    let mut seen = Vec::new();
    let mut places = Vec::new();
    for place in std::iter::once(dir.to_owned()).chain(linked) {
        // What is not there yet will be made in the directory itself.
        let Ok(device) = fs::metadata(&place).map(|metadata| metadata.dev()) else {
            continue;
        };
        if !seen.contains(&device) {
            seen.push(device);
            places.push(place);
        }
    }
    places
}

/// Whether an error says that the disk takes no more writes for now, and not that it is broken.
pub fn is_refusal(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull
            | io::ErrorKind::QuotaExceeded
            | io::ErrorKind::ReadOnlyFilesystem
    )
}

impl Space {
    /// Watches through a probe, which is asked at most once in `every`.
    pub fn new(probe: Probe, reserve_bytes: u64, every: Duration) -> Self {
        Self {
            probe,
            dir: None,
            reserve_bytes,
            every,
            level: AtomicU8::new(Level::Everything as u8),
            free_bytes: AtomicU64::new(u64::MAX),
            refusals: AtomicU64::new(0),
            looked: Mutex::default(),
        }
    }

    /// Watches a data directory, which has to exist by the time something is refused. Where log and state are links to
    /// other disks, the one with the least room counts.
    pub fn of(dir: &Path, reserve_bytes: u64) -> Self {
        let watched = dir.to_owned();
        let probe: Probe = Arc::new(move || {
            let mut free = free_bytes(&watched)?;
            for place in places(&watched).iter().skip(1) {
                free = free.min(free_bytes(place)?);
            }
            Ok(free)
        });
        Self {
            dir: Some(dir.to_owned()),
            ..Self::new(probe, reserve_bytes, PROBE_EVERY)
        }
    }

    /// Whether something may be written now. Cheap. Looks again when the last look is old; an unanswered look counts as no
    /// news.
    pub fn admits(&self, purpose: Purpose) -> bool {
        self.look();
        Level::of(self.level.load(Ordering::Relaxed)).allows(purpose)
    }

    /// Whether so many bytes of upkeep fit, so that a large file is not begun in vain.
    pub fn fits(&self, bytes: u64) -> bool {
        let left = || {
            self.free_bytes
                .load(Ordering::Relaxed)
                .saturating_sub(bytes)
        };
        self.admits(Purpose::Upkeep) && left() >= self.reserve_bytes / 4
    }

    /// Notes that the system refused a write, whatever the probe says.
    pub fn note_refusal(&self, error: &dyn fmt::Display) {
        self.refusals.fetch_add(1, Ordering::Relaxed);
        let mut looked = self.looked.lock();
        let now = Instant::now();
        looked.at = Some(now);
        looked.tried_at = Some(now);
        looked.refused = Some(error.to_string());
        // One that was begun before says nothing about this.
        looked.trial = None;
        self.set(Level::Nothing, &looked);
    }

    /// Whether there is no room even for upkeep, by a look that is taken now.
    pub fn is_exhausted(&self) -> bool {
        self.looked.lock().at = None;
        !self.admits(Purpose::Upkeep)
    }

    /// How many writes the system has refused so far.
    pub fn refusals(&self) -> u64 {
        self.refusals.load(Ordering::Relaxed)
    }

    /// How it stands, for an operator.
    pub fn told(&self) -> String {
        let is_full = !self.admits(Purpose::Command);
        let looked = self.looked.lock();
        let mib = |bytes: u64| bytes >> 20;
        let free = mib(self.free_bytes.load(Ordering::Relaxed));
        let reserve = mib(self.reserve_bytes);
        if !is_full {
            return format!("{free} MiB are free");
        }
        if looked.is_read_only {
            return "the file system is read-only: the disk may be failing, and the kernel's log says why".to_owned();
        }
        let why = looked
            .refused
            .as_ref()
            .map(|refused| format!(" (the system refused a write: {refused})"));
        format!(
            "the disk is full: {free} MiB are free, and {reserve} MiB are kept in reserve{}; free some space, and writes resume automatically",
            why.unwrap_or_default()
        )
    }

    fn look(&self) {
        let Some(mut looked) = self.looked.try_lock() else {
            return;
        };
        if looked.at.is_some_and(|at| at.elapsed() < self.every) {
            return;
        }
        looked.at = Some(Instant::now());
        match (self.probe)() {
            Ok(free_bytes) => {
                self.free_bytes.store(free_bytes, Ordering::Relaxed);
                looked.is_read_only = false;
                let level = self.judge(free_bytes, &mut looked);
                self.set(level, &looked);
            },
            Err(error) if is_refusal(&error) => {
                looked.is_read_only = error.kind() == io::ErrorKind::ReadOnlyFilesystem;
                looked.refused = Some(error.to_string());
                self.set(Level::Nothing, &looked);
            },
            Err(error) => tracing::warn!(%error, "cannot determine the free disk space"),
        }
    }

    fn judge(&self, free_bytes: u64, looked: &mut Looked) -> Level {
        let reserve = self.reserve_bytes;
        // Once full, a little more than the reserve has to be free: nobody moves house for a few bytes.
        let was = Level::of(self.level.load(Ordering::Relaxed));
        let margin = if was == Level::Everything {
            0
        } else {
            reserve / 16
        };
        let level = if free_bytes >= reserve + margin {
            Level::Everything
        } else if free_bytes >= reserve / 2 {
            Level::Replication
        } else if free_bytes >= reserve / 4 {
            Level::Upkeep
        } else {
            return Level::Nothing;
        };
        if looked.refused.is_none() || self.is_tried(looked) {
            return level;
        }
        Level::Nothing
    }

    /// Whether a trial write has succeeded since the last refusal. Begins one if it is time.
    fn is_tried(&self, looked: &mut Looked) -> bool {
        let Some(dir) = &self.dir else {
            looked.refused = None;
            return true;
        };
        if let Some(trial) = &looked.trial {
            let Some(outcome) = trial.lock().take() else {
                return false;
            };
            looked.trial = None;
            looked.refused = outcome.err().map(|error| error.to_string());
            return looked.refused.is_none();
        }
        let rest = self.every * LOOKS_BETWEEN_TRIALS;
        if looked.tried_at.is_none_or(|at| at.elapsed() >= rest) {
            looked.tried_at = Some(Instant::now());
            looked.trial = begin_trial(dir.clone());
        }
        false
    }

    fn set(&self, level: Level, looked: &Looked) {
        let before = Level::of(self.level.swap(level as u8, Ordering::Relaxed));
        let (free_bytes, reserve_bytes) =
            (self.free_bytes.load(Ordering::Relaxed), self.reserve_bytes);
        let is_full = level != Level::Everything;
        names::record(free_bytes, reserve_bytes, is_full);
        if is_full && before == Level::Everything && looked.is_read_only {
            tracing::error!(
                "the file system is read-only, so writes are rejected: check the kernel log for the cause"
            );
        } else if is_full && before == Level::Everything {
            let refused = looked.refused.as_deref();
            tracing::error!(
                free_bytes,
                reserve_bytes,
                refused,
                "disk is full: writes are rejected until you free some space"
            );
        } else if !is_full && before != Level::Everything {
            tracing::info!(free_bytes, "disk has free space again: writes are accepted");
        }
    }
}

/// Tries every file system of a data directory, on a thread that a slow disk may hold.
fn begin_trial(dir: PathBuf) -> Option<Trial> {
    let trial = Trial::default();
    let told = Arc::clone(&trial);
    let trying = thread::Builder::new().name("disk-trial".to_owned());
    let begun = trying.spawn(move || {
        let places = places(&dir);
        let first = places.is_empty().then_some(dir);
        let outcome = places
            .into_iter()
            .chain(first)
            .try_for_each(|place| try_to_write(&place));
        *told.lock() = Some(outcome);
    });
    match begun {
        Ok(_detached) => Some(trial),
        Err(error) => {
            tracing::warn!(%error, "cannot start a write test of the disk; will retry");
            None
        },
    }
}

/// Writes a little and removes it again.
fn try_to_write(dir: &Path) -> io::Result<()> {
    let path = dir.join(TRIAL_FILE);
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    let written = options.open(&path).and_then(|mut file| {
        file.write_all(&vec![1; TRIAL_BYTES])?;
        file.sync_all()
    });
    let removed = match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    };
    written.and(removed)
}

#[cfg(test)]
mod tests;
