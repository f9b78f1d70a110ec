//! Disk space admission control.
//!
//! A full disk is a recoverable state. The storage engines are hard to reason about when a write
//! runs out of space, so all writers check here first. Writes are shed in steps, least important
//! first:
//!
//! | free space | new commands | replicated entries | apply, snapshots, cleanup | votes |
//! | --- | --- | --- | --- | --- |
//! | the reserve or more | yes | yes | yes | yes |
//! | half of the reserve or more | no | yes | yes | yes |
//! | a quarter of it or more | no | no | yes | yes |
//! | less, or a write failed | no | no | no | attempted |
//!
//! Followers therefore have space for entries that the leader accepted before its disk filled. The
//! last step is reserved for work that frees space and for a new leader's first entry, so shards
//! stay readable when all disks are full. Other programs can use up that space too. After the OS
//! rejects a write (full, over quota, read-only), reported free space is trusted again only after a
//! trial write. The trial runs on its own thread because a slow disk can block it.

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

/// Returns the free bytes, or an error ([`is_disk_unwritable`]) that explains why the disk is not
/// writable. Tests inject their own.
pub type Probe = Arc<dyn Fn() -> io::Result<u64> + Send + Sync>;

/// Default minimum interval between free space probes.
pub const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// Number of probe intervals between trial writes after a rejected write.
const PROBES_BETWEEN_TRIALS: u32 = 5;
/// Size of a trial write. Even a full disk may have a block or two free.
const TRIAL_BYTES: usize = 1 << 20;
const TRIAL_FILE: &str = "room.tmp";
/// Folders of a data directory that may be links to other disks.
const LINKABLE_FOLDERS: [&str; 2] = ["log", "state"];

/// Priority class of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WritePurpose {
    /// Work that can be refused: commands.
    Command,
    /// Entries that the leader has already accepted.
    Replication,
    /// Applying committed entries, and work that frees space: snapshots and cleanup.
    Maintenance,
}

/// The writes that are currently allowed. Each level includes the lower ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
enum Level {
    Nothing,
    Maintenance,
    Replication,
    Everything,
}

impl Level {
    fn allows(self, purpose: WritePurpose) -> bool {
        self >= match purpose {
            WritePurpose::Command => Self::Everything,
            WritePurpose::Replication => Self::Replication,
            WritePurpose::Maintenance => Self::Maintenance,
        }
    }

    fn from_u8(number: u8) -> Self {
        [Self::Nothing, Self::Maintenance, Self::Replication]
            .into_iter()
            .find(|level| *level as u8 == number)
            .unwrap_or(Self::Everything)
    }
}

/// Watches the free space of a data directory.
pub struct DiskSpace {
    probe: Probe,
    /// Directory for trial writes. If `None`, free space alone clears a write failure.
    dir: Option<PathBuf>,
    reserve_bytes: u64,
    probe_interval: Duration,
    level: AtomicU8,
    free_bytes: AtomicU64,
    rejected_writes: AtomicU64,
    probe_state: Mutex<ProbeState>,
}

#[derive(Default)]
struct ProbeState {
    probed_at: Option<Instant>,
    /// The OS error of the last rejected write. A successful trial write clears it.
    write_error: Option<String>,
    /// The file system is read-only, so freeing space does not help.
    is_read_only: bool,
    last_trial_at: Option<Instant>,
    trial: Option<Trial>,
}

/// Result slot of a running trial write.
type Trial = Arc<Mutex<Option<io::Result<()>>>>;

impl fmt::Debug for DiskSpace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Space")
            .field("reserve_bytes", &self.reserve_bytes)
            .field("free_bytes", &self.free_bytes)
            .field("level", &Level::from_u8(self.level.load(Ordering::Relaxed)))
            .finish_non_exhaustive()
    }
}

/// Creates a probe for the space available to unprivileged processes on the file system of `path`.
pub fn file_system_probe(path: &Path) -> Probe {
    let path = path.to_owned();
    Arc::new(move || free_bytes(&path))
}

fn free_bytes(path: &Path) -> io::Result<u64> {
    let status = rustix::fs::statvfs(path)?;
    if status.f_flag.contains(StatVfsMountFlags::RDONLY) {
        return Err(io::ErrorKind::ReadOnlyFilesystem.into());
    }
    if status.f_files > 0 && status.f_favail == 0 {
        let message = "no file can be created: the file system has no inodes left";
        return Err(io::Error::new(io::ErrorKind::StorageFull, message));
    }
    Ok(status.f_bavail.saturating_mul(status.f_frsize))
}

/// Returns one directory for each file system that the data directory spans.
fn distinct_file_systems(dir: &Path) -> Vec<PathBuf> {
    let linked_dirs = LINKABLE_FOLDERS.map(|name| dir.join(name));
    let mut seen_devices = Vec::new();
    let mut dirs = Vec::new();
    for path in std::iter::once(dir.to_owned()).chain(linked_dirs) {
        // A missing subdirectory will be created on the data directory's file system.
        let Ok(device) = fs::metadata(&path).map(|metadata| metadata.dev()) else {
            continue;
        };
        if !seen_devices.contains(&device) {
            seen_devices.push(device);
            dirs.push(path);
        }
    }
    dirs
}

/// Returns `true` if the disk is full, over quota or read-only, as opposed to broken.
pub fn is_disk_unwritable(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull
            | io::ErrorKind::QuotaExceeded
            | io::ErrorKind::ReadOnlyFilesystem
    )
}

impl DiskSpace {
    /// Creates a monitor that calls `probe` at most once per `probe_interval`.
    pub fn new(probe: Probe, reserve_bytes: u64, probe_interval: Duration) -> Self {
        Self {
            probe,
            dir: None,
            reserve_bytes,
            probe_interval,
            level: AtomicU8::new(Level::Everything as u8),
            free_bytes: AtomicU64::new(u64::MAX),
            rejected_writes: AtomicU64::new(0),
            probe_state: Mutex::default(),
        }
    }

    /// Monitors a data directory, which must exist before the first rejected write. If the log and
    /// the state link to other disks, the one with the least free space counts.
    pub fn for_dir(dir: &Path, reserve_bytes: u64) -> Self {
        let data_dir = dir.to_owned();
        let probe: Probe = Arc::new(move || {
            let mut free = free_bytes(&data_dir)?;
            for path in distinct_file_systems(&data_dir).iter().skip(1) {
                free = free.min(free_bytes(path)?);
            }
            Ok(free)
        });
        Self {
            dir: Some(dir.to_owned()),
            ..Self::new(probe, reserve_bytes, PROBE_INTERVAL)
        }
    }

    /// Returns `true` if a write for `purpose` is allowed. Cheap. Probes again if the last result
    /// is stale. A failed probe keeps the previous level.
    pub fn admits(&self, purpose: WritePurpose) -> bool {
        self.refresh();
        Level::from_u8(self.level.load(Ordering::Relaxed)).allows(purpose)
    }

    /// Returns `true` if a maintenance write of `bytes` fits. Check this before starting a large
    /// file.
    pub fn fits(&self, bytes: u64) -> bool {
        let required_bytes = bytes.saturating_add(self.reserve_bytes / 4);
        self.admits(WritePurpose::Maintenance)
            && self.free_bytes.load(Ordering::Relaxed) >= required_bytes
    }

    /// Returns `true` if an optional write of `bytes` stays above the levels at which the history
    /// and the attachments reject writes or delete files.
    pub(crate) fn has_spare(&self, bytes: u64) -> bool {
        let margin = self
            .reserve_bytes
            .saturating_mul(2)
            .saturating_add(256 << 20);
        self.fits(bytes.saturating_add(margin))
    }

    /// Records that the OS rejected a write, which overrides the probe.
    pub fn record_rejected_write(&self, error: &dyn fmt::Display) {
        self.rejected_writes.fetch_add(1, Ordering::Relaxed);
        let mut state = self.probe_state.lock();
        let now = Instant::now();
        state.probed_at = Some(now);
        state.last_trial_at = Some(now);
        state.write_error = Some(error.to_string());
        // Discard any trial that started before this failure.
        state.trial = None;
        self.set_level(Level::Nothing, &state);
    }

    /// Probes now and returns `true` if there is no space even for maintenance.
    pub fn is_exhausted(&self) -> bool {
        self.probe_state.lock().probed_at = None;
        !self.admits(WritePurpose::Maintenance)
    }

    /// Number of writes that the OS has rejected.
    pub fn rejected_write_count(&self) -> u64 {
        self.rejected_writes.load(Ordering::Relaxed)
    }

    /// Describes the disk state for an operator.
    pub fn status_message(&self) -> String {
        let is_full = !self.admits(WritePurpose::Command);
        let state = self.probe_state.lock();
        let to_mib = |bytes: u64| bytes >> 20;
        let free_mib = to_mib(self.free_bytes.load(Ordering::Relaxed));
        let reserve_mib = to_mib(self.reserve_bytes);

        if !is_full {
            return format!("{free_mib} MiB are free");
        }
        if state.is_read_only {
            return "the file system is read-only: the disk may be failing, and the kernel's log says why".to_owned();
        }

        let cause = state
            .write_error
            .as_ref()
            .map(|error| format!(" (the system refused a write: {error})"));
        format!(
            "the disk is full: {free_mib} MiB are free, and {reserve_mib} MiB are kept in reserve{}; free some space, and writes resume automatically",
            cause.unwrap_or_default()
        )
    }

    fn refresh(&self) {
        let Some(mut state) = self.probe_state.try_lock() else {
            return;
        };
        if state
            .probed_at
            .is_some_and(|at| at.elapsed() < self.probe_interval)
        {
            return;
        }

        state.probed_at = Some(Instant::now());
        match (self.probe)() {
            Ok(free_bytes) => {
                self.free_bytes.store(free_bytes, Ordering::Relaxed);
                state.is_read_only = false;
                let level = self.compute_level(free_bytes, &mut state);
                self.set_level(level, &state);
            },
            Err(error) if is_disk_unwritable(&error) => {
                state.is_read_only = error.kind() == io::ErrorKind::ReadOnlyFilesystem;
                state.write_error = Some(error.to_string());
                self.set_level(Level::Nothing, &state);
            },
            Err(error) => tracing::warn!(%error, "cannot determine the free disk space"),
        }
    }

    fn compute_level(&self, free_bytes: u64, state: &mut ProbeState) -> Level {
        let reserve = self.reserve_bytes;
        // Hysteresis: a full disk needs a margin above the reserve, so that a few bytes do not move
        // shards.
        let previous = Level::from_u8(self.level.load(Ordering::Relaxed));
        let margin = if previous == Level::Everything {
            0
        } else {
            reserve / 16
        };
        let level = if free_bytes >= reserve + margin {
            Level::Everything
        } else if free_bytes >= reserve / 2 {
            Level::Replication
        } else if free_bytes >= reserve / 4 {
            Level::Maintenance
        } else {
            return Level::Nothing;
        };

        if state.write_error.is_none() || self.poll_trial(state) {
            return level;
        }
        Level::Nothing
    }

    /// Returns `true` if a trial write has succeeded since the last failure. Starts a trial when
    /// one is due.
    fn poll_trial(&self, state: &mut ProbeState) -> bool {
        let Some(dir) = &self.dir else {
            state.write_error = None;
            return true;
        };
        if let Some(trial) = &state.trial {
            let Some(outcome) = trial.lock().take() else {
                return false;
            };
            state.trial = None;
            state.write_error = outcome.err().map(|error| error.to_string());
            return state.write_error.is_none();
        }

        let trial_interval = self.probe_interval * PROBES_BETWEEN_TRIALS;
        if state
            .last_trial_at
            .is_none_or(|at| at.elapsed() >= trial_interval)
        {
            state.last_trial_at = Some(Instant::now());
            state.trial = begin_trial(dir.clone());
        }
        false
    }

    fn set_level(&self, level: Level, state: &ProbeState) {
        let previous = Level::from_u8(self.level.swap(level as u8, Ordering::Relaxed));
        let free_bytes = self.free_bytes.load(Ordering::Relaxed);
        let reserve_bytes = self.reserve_bytes;
        let is_full = level != Level::Everything;
        names::record(free_bytes, reserve_bytes, is_full);

        if is_full && previous == Level::Everything && state.is_read_only {
            tracing::error!(
                "the file system is read-only, so writes are rejected: check the kernel log for the cause"
            );
        } else if is_full && previous == Level::Everything {
            let write_error = state.write_error.as_deref();
            tracing::error!(
                free_bytes,
                reserve_bytes,
                refused = write_error,
                "disk is full: writes are rejected until you free some space"
            );
        } else if !is_full && previous != Level::Everything {
            tracing::info!(free_bytes, "disk has free space again: writes are accepted");
        }
    }
}

/// Starts a trial write on each file system of the data directory. Uses a new thread because a slow
/// disk can block.
fn begin_trial(dir: PathBuf) -> Option<Trial> {
    let trial = Trial::default();
    let result_slot = Arc::clone(&trial);
    let builder = thread::Builder::new().name("disk-trial".to_owned());
    let spawn_result = builder.spawn(move || {
        let dirs = distinct_file_systems(&dir);
        let fallback = dirs.is_empty().then_some(dir);
        let outcome = dirs
            .into_iter()
            .chain(fallback)
            .try_for_each(|path| try_to_write(&path));
        *result_slot.lock() = Some(outcome);
    });

    match spawn_result {
        Ok(_detached) => Some(trial),
        Err(error) => {
            tracing::warn!(%error, "cannot start a write test of the disk; will retry");
            None
        },
    }
}

/// Writes, syncs and removes the trial file.
fn try_to_write(dir: &Path) -> io::Result<()> {
    let path = dir.join(TRIAL_FILE);
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    let write_result = options.open(&path).and_then(|mut file| {
        file.write_all(&vec![1; TRIAL_BYTES])?;
        file.sync_all()
    });
    let remove_result = match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    };
    write_result.and(remove_result)
}

#[cfg(test)]
mod tests;
