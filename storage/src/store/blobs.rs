//! Syncs sled's blob files (pages above 128 KiB) and restricts their permissions. sled does
//! neither.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;

use crate::permissions;

/// Timestamp granularity. Two changes within this period can have the same mtime.
const CLOCK_STEP: Duration = Duration::from_millis(50);

/// sled's blob directory.
#[derive(Debug)]
pub(super) struct LargePages {
    dir: PathBuf,
    synced: Mutex<Synced>,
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
        }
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
