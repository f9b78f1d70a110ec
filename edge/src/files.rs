//! File writes that survive a power failure, and reserved space for a full disk.

use std::{
    fs::{self, DirBuilder, File, OpenOptions, TryLockError},
    io::{self, ErrorKind, Write as _},
    os::unix::fs::{
        DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _, lchown,
    },
    path::{Path, PathBuf},
    time::Duration,
};

use serde::{Serialize, de::DeserializeOwned};

use crate::{Error, Result, monitor::sleep};

pub(crate) const PRIVATE: u32 = 0o600;
pub(crate) const PUBLIC: u32 = 0o644;

/// Returns the directory of a file.
pub(crate) fn parent(path: &Path) -> &Path {
    let parent = path.parent().filter(|p| !p.as_os_str().is_empty());
    parent.unwrap_or_else(|| Path::new("."))
}

/// Appends a suffix to a path.
pub(crate) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Creates a directory and its parents, durably.
pub(crate) fn create_folder(path: &Path) -> Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    create_folder(parent(path))?;
    let result = DirBuilder::new().recursive(true).mode(0o755).create(path);
    result
        .and_then(|()| inherit_owner(path))
        .map_err(|error| Error::file(path, error))?;
    sync_folder(path)
}

/// Opens a file. If it does not exist, creates it with access for its owner only.
pub(crate) fn open(path: &Path) -> Result<File> {
    let is_new = !path.exists();
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).mode(PRIVATE);
    let file = options.open(path).map_err(|e| Error::file(path, e))?;
    if is_new {
        inherit_owner(path).map_err(|error| Error::file(path, error))?;
    }
    Ok(file)
}

/// Opens and locks a file. Returns `None` if the lock is already held.
pub(crate) fn lock(path: &Path) -> Result<Option<File>> {
    let file = open(path)?;
    // Retry, because a status check holds the lock briefly.
    for _ in 0..20 {
        match file.try_lock() {
            Ok(()) => return Ok(Some(file)),
            Err(TryLockError::WouldBlock) => sleep(Duration::from_millis(50)),
            Err(TryLockError::Error(error)) => return Err(Error::file(path, error)),
        }
    }
    Ok(None)
}

/// Replaces a file atomically: after a power failure, it has either the old or the new content.
pub(crate) fn write(path: &Path, bytes: &[u8], mode: u32) -> Result<()> {
    let temp_path = with_suffix(path, ".new");
    remove_quietly(&temp_path);

    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(mode);
    let result = options.open(&temp_path).and_then(|mut file| {
        inherit_owner(&temp_path)?;
        file.write_all(bytes)?;
        file.sync_all()
    });
    if let Err(error) = result {
        remove_quietly(&temp_path);
        return Err(Error::file(path, error));
    }

    rename(&temp_path, path)
}

pub(crate) fn write_json(path: &Path, value: &impl Serialize) -> Result<()> {
    let text = serde_json::to_string_pretty(value);
    let text = text.map_err(|error| Error::invalid(path.display(), error))?;
    write(path, (text + "\n").as_bytes(), PRIVATE)
}

pub(crate) fn rename(from: &Path, to: &Path) -> Result<()> {
    fs::rename(from, to).map_err(|error| Error::file(to, error))?;
    sync_folder(to)
}

/// Removes a file durably, if it exists.
pub(crate) fn remove(path: &Path) -> Result<()> {
    match fs::remove_file(path) {
        Ok(()) => sync_folder(path),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(Error::file(path, error)),
    }
}

/// Removes a file and ignores errors.
pub(crate) fn remove_quietly(path: &Path) {
    drop(fs::remove_file(path));
}

/// Whether a file exists. A denied permission is an error, not a missing file.
pub(crate) fn exists(path: &Path) -> Result<bool> {
    path.try_exists().map_err(|error| Error::file(path, error))
}

/// Reads a text file in UTF-8 or UTF-16.
pub(crate) fn read_text(path: &Path) -> Result<String> {
    let bytes = fs::read(path).map_err(|error| Error::file(path, error))?;
    decode(bytes).ok_or_else(|| Error::invalid(path.display(), "it is not text"))
}

/// Reads a JSON file. Returns `None` if it does not exist.
pub(crate) fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    if !exists(path)? {
        return Ok(None);
    }
    let value = serde_json::from_str(&read_text(path)?);
    value.map_err(|error| Error::invalid(path.display(), error))
}

/// Decodes UTF-8, or UTF-16 with a byte order mark.
pub(crate) fn decode(bytes: Vec<u8>) -> Option<String> {
    let decode_utf16 = |rest: &[u8], to_code_unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = rest
            .as_chunks()
            .0
            .iter()
            .copied()
            .map(to_code_unit)
            .collect();
        String::from_utf16(&units).ok()
    };
    match bytes.as_slice() {
        [0xFF, 0xFE, rest @ ..] => decode_utf16(rest, u16::from_le_bytes),
        [0xFE, 0xFF, rest @ ..] => decode_utf16(rest, u16::from_be_bytes),
        [0xEF, 0xBB, 0xBF, rest @ ..] => String::from_utf8(rest.to_vec()).ok(),
        _ => String::from_utf8(bytes).ok(),
    }
}

/// Makes a file's directory entry durable.
pub(crate) fn sync_folder(path: &Path) -> Result<()> {
    let folder = parent(path);
    let synced = File::open(folder).and_then(|folder| folder.sync_all());
    synced.map_err(|error| Error::file(folder, error))
}

/// Gives a file that root creates to the directory's owner, so that one `sudo` does not lock the service out.
fn inherit_owner(path: &Path) -> io::Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let folder = fs::metadata(parent(path))?;
    if folder.uid() == 0 {
        return Ok(());
    }
    lchown(path, Some(folder.uid()), Some(folder.gid()))
}

/// A file that reserves disk space. On a full disk, delivery uses the space to delete items from the queue and to record a
/// command that frees space.
#[derive(Clone, Debug)]
pub(crate) struct DiskReserve(PathBuf);

impl DiskReserve {
    const BYTES: u64 = 512 << 10;
    /// Bytes released per step. The program that filled the disk may take them first.
    const SLICE: u64 = 128 << 10;

    /// Returns the reserve of this queue file.
    pub(crate) fn for_queue(queue_path: &Path) -> Self {
        Self(with_suffix(queue_path, ".reserve"))
    }

    /// Whether this many bytes fit on the disk in addition to the reserve. Refills the reserve if necessary.
    pub(crate) fn has_space_for(&self, bytes: u64) -> bool {
        let Ok(disk) = rustix::fs::statvfs(parent(&self.0)) else {
            return true;
        };
        // Some file systems do not report their size.
        let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
        let free_bytes = if disk.f_blocks == 0 {
            u64::MAX
        } else {
            free_bytes
        };
        let reserved_bytes = fs::metadata(&self.0).map_or(0, |file| file.len());
        let missing_bytes = Self::BYTES.saturating_sub(reserved_bytes);
        free_bytes >= bytes.saturating_add(missing_bytes)
            && (missing_bytes == 0 || self.fill().is_some())
    }

    /// Retries an operation that fails on a full disk, releasing more of the reserve each time. Then reclaims the unused space.
    pub(crate) fn retry_on_disk_full<T>(&self, mut work: impl FnMut() -> Result<T>) -> Result<T> {
        let is_full = |result: &Result<T>| matches!(result, Err(Error::DiskFull { .. }));
        let mut result = work();
        if !is_full(&result) {
            return result;
        }

        for _ in 0..Self::BYTES / Self::SLICE {
            if self.release_slice().is_none() {
                // Some file systems need free space to truncate a file.
                drop(remove(&self.0));
            }
            result = work();
            if !is_full(&result) {
                break;
            }
        }

        self.fill();
        result
    }

    fn release_slice(&self) -> Option<()> {
        let (file, reserved_bytes) = self.open_locked()?;
        file.set_len(reserved_bytes.saturating_sub(Self::SLICE))
            .ok()?;
        file.sync_all().ok()
    }

    /// Refills the reserve. On failure, keeps what it has written and returns `None`.
    fn fill(&self) -> Option<()> {
        let (file, reserved_bytes) = self.open_locked()?;
        let missing_bytes = usize::try_from(Self::BYTES.saturating_sub(reserved_bytes)).ok()?;
        // Use random bytes, because zeros take no space on a compressing file system.
        let mut random_bytes = vec![0_u8; missing_bytes];
        rand::fill(random_bytes.as_mut_slice());
        let write_result = file.write_all_at(&random_bytes, reserved_bytes);
        file.sync_all().and(write_result).ok()
    }

    /// Returns the locked file and its length.
    fn open_locked(&self) -> Option<(File, u64)> {
        let file = open(&self.0).ok()?;
        file.lock().ok()?;
        let reserved_bytes = file.metadata().ok()?.len();
        Some((file, reserved_bytes))
    }
}
