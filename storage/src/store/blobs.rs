//! Syncs sled's blob files (pages above 128 KiB) and restricts their permissions. sled does
//! neither.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;

use crate::permissions;

/// Timestamp granularity. Two changes within this period can have the same mtime.
const CLOCK_STEP: Duration = Duration::from_millis(50);

/// The listing of the directory that each batch pays for. A listing after every batch would make
/// the cost of filling the store quadratic.
const FILES_PER_BATCH: usize = 16;

/// sled's blob directory.
#[derive(Debug)]
pub(super) struct LargePages {
    dir: PathBuf,
    synced: Mutex<Synced>,
    /// Batches to skip before the next listing.
    batches_left: AtomicUsize,
}

#[derive(Debug, Default)]
struct Synced {
    /// The directory's mtime before the last scan.
    modified_at: Option<SystemTime>,
    names: BTreeSet<OsString>,
}

impl LargePages {
    pub(super) fn new(dir: &Path) -> Self {
        Self {
            dir: dir.join("blobs"),
            synced: Mutex::default(),
            batches_left: AtomicUsize::new(0),
        }
    }

    /// Counts a batch, and returns whether it should call [`Self::sync`].
    pub(super) fn is_due(&self) -> bool {
        let count_down = |left: usize| left.checked_sub(1);
        self.batches_left
            .try_update(Relaxed, Relaxed, count_down)
            .is_err()
    }

    /// Syncs new blob files. Costs one `stat` if there are none.
    pub(super) fn sync(&self) -> io::Result<()> {
        let mut synced = self.synced.lock();
        let modified_at = fs::metadata(&self.dir)?.modified()?;
        if synced.modified_at == Some(modified_at) {
            return Ok(());
        }

        let mut names = BTreeSet::new();
        let mut has_new_files = false;
        for entry in fs::read_dir(&self.dir)? {
            let name = entry?.file_name();
            if !synced.names.contains(&name) {
                let path = self.dir.join(&name);
                match File::open(&path).and_then(|file| file.sync_all()) {
                    Ok(()) => permissions::restrict_permissions(&path)?,
                    // replaced by a newer one
                    Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                    Err(error) => return Err(error),
                }
                has_new_files = true;
            }
            names.insert(name);
        }
        if has_new_files {
            File::open(&self.dir)?.sync_all()?;
        }

        self.batches_left
            .store(names.len() / FILES_PER_BATCH, Relaxed);
        let is_settled = modified_at.elapsed().is_ok_and(|age| age > CLOCK_STEP);
        *synced = Synced {
            modified_at: is_settled.then_some(modified_at),
            names,
        };
        Ok(())
    }

    /// Number of synced files that still exist.
    #[cfg(test)]
    pub(super) fn synced(&self) -> usize {
        self.synced.lock().names.len()
    }
}
