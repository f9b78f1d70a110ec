//! The data directory and its process lock. The node ID and shard count are validated when the
//! shards start, and recorded here for `umbel config check`.

use std::{
    ffi::OsStr,
    fs::{self, File, TryLockError},
    io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use thiserror::Error;
use umbel_cluster::Identity;
use umbel_core::{cluster::Release, ids::NodeId};
use umbel_ctl::ownership::create_folder;

use crate::private;

/// The data directory is unusable. Nothing in it was changed.
#[derive(Debug, Error)]
pub enum DataError {
    /// Creating or locking the directory failed.
    #[error("{path}: {source}")]
    File { path: PathBuf, source: io::Error },
    /// A restore was interrupted, so the data is incomplete.
    #[error(
        "{path} holds a partial backup, because `umbel restore` did not finish: empty it and restore again"
    )]
    Unfinished { path: PathBuf },
    /// A dangling symbolic link.
    #[error("{path} is a link to {target}, which is not there: is its disk mounted?")]
    Unmounted { path: PathBuf, target: PathBuf },
    /// The path belongs to another user and is not accessible.
    #[error(
        "{path} belongs to user {owner}, and user {user}, who runs this, cannot use it: chown -R {user}: the data folder"
    )]
    Foreign {
        path: PathBuf,
        /// UID of the owner.
        owner: u32,
        /// UID of this process.
        user: u32,
    },
    /// `umbel cluster recover` did not finish.
    #[error(
        "{path} belongs to no cluster yet, because `umbel cluster recover` did not finish: run it again"
    )]
    Unrecovered { path: PathBuf },
    /// Another process holds the lock.
    #[error("{path} is in use by another process")]
    InUse { path: PathBuf },
    /// The data has the formats of a later release.
    #[error(
        "{path} holds data of release {release}, which release {this} cannot read: install {release} or later, or restore \
         a backup of {this} into an empty directory",
        this = Release::THIS
    )]
    LaterRelease { path: PathBuf, release: Release },
}

/// Adds the path to an I/O error.
pub(crate) fn file_error(path: &Path) -> impl Fn(io::Error) -> DataError {
    let path = path.to_owned();
    move |source| DataError::File {
        path: path.clone(),
        source,
    }
}

/// Marker file of an unfinished restore.
const UNFINISHED: &str = "restore.unfinished";
/// Marker file of an unfinished cluster recovery.
const UNRECOVERED: &str = "recover.unfinished";

/// Marker file of data that was restored with `--drill`.
const DRILL: &str = "drill";

/// Marks the restore in progress as a drill. [`end_restore`] makes the mark durable.
pub(crate) fn mark_drill(data_dir: &Path) -> io::Result<()> {
    File::create(data_dir.join(DRILL))?.sync_all()
}

pub(crate) fn is_drill(data_dir: &Path) -> bool {
    data_dir.join(DRILL).exists()
}

/// Durably marks a recovery as started. No node starts until it completes.
pub(crate) fn begin_recovery(data_dir: &Path) -> io::Result<()> {
    File::create(data_dir.join(UNRECOVERED))?.sync_all()?;
    File::open(data_dir)?.sync_all()
}

/// Durably marks the recovery as complete.
pub(crate) fn end_recovery(data_dir: &Path) -> io::Result<()> {
    match fs::remove_file(data_dir.join(UNRECOVERED)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => File::open(data_dir)?.sync_all(),
    }
}

/// Creates the directory if necessary and durably marks a restore as started. No node starts until
/// it completes.
pub(crate) fn begin_restore(data_dir: &Path) -> io::Result<()> {
    private::set_private_umask();
    create_folder(data_dir)?;
    File::create(data_dir.join(UNFINISHED))?.sync_all()?;
    File::open(data_dir)?.sync_all()
}

/// Durably marks the restore as complete.
pub(crate) fn end_restore(data_dir: &Path) -> io::Result<()> {
    fs::remove_file(data_dir.join(UNFINISHED))?;
    File::open(data_dir)?.sync_all()
}

/// Returns whether the directory is missing or holds no data. A node that only waited for its
/// cluster leaves its lock file, and possibly the key of a join request.
pub(crate) fn is_empty(path: &Path) -> io::Result<bool> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
        entries => entries?,
    };

    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        let is_leftover = [private::LOST_AND_FOUND, "lock", "joining.key"]
            .iter()
            .any(|leftover| name == *leftover)
            || (name == "cluster" && is_empty(&entry.path())?);
        if !is_leftover {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Deletes a failed restore. The marker file is removed last.
pub(crate) fn discard_restore(data_dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(data_dir)? {
        let entry = entry?.path();
        let is_kept = |name: &OsStr| name == UNFINISHED || name == private::LOST_AND_FOUND;
        if entry.file_name().is_some_and(is_kept) {
            continue;
        }
        if entry.is_dir() {
            fs::remove_dir_all(entry)?;
        } else {
            fs::remove_file(entry)?;
        }
    }

    File::open(data_dir)?.sync_all()?;
    end_restore(data_dir)
}

/// Fails if a restore or recovery is unfinished.
pub(crate) fn check_complete(path: &Path) -> Result<(), DataError> {
    if path.join(UNFINISHED).exists() {
        let path = path.to_owned();
        return Err(DataError::Unfinished { path });
    }
    if path.join(UNRECOVERED).exists() {
        let path = path.to_owned();
        return Err(DataError::Unrecovered { path });
    }
    Ok(())
}

/// A copy of the node ID and shard count that is readable while a node runs. The log is
/// authoritative.
const IDENTITY_FILE: &str = "log/made-for.json";

#[derive(Serialize, Deserialize)]
struct RecordedIdentity {
    node: u64,
    shards: u16,
}

/// Returns the recorded node ID and shard count, if any.
pub(crate) fn recorded_identity(data_dir: &Path) -> Option<Identity> {
    let bytes = fs::read(data_dir.join(IDENTITY_FILE)).ok()?;
    let RecordedIdentity { node, shards } = serde_json::from_slice(&bytes).ok()?;
    let node = NodeId(node);
    Some(Identity { node, shards })
}

/// Records the identity for [`recorded_identity`]. Best effort.
pub(crate) fn record_identity(data_dir: &Path, identity: Identity) {
    if recorded_identity(data_dir) == Some(identity) {
        return;
    }
    let node = identity.node.0;
    let shards = identity.shards;
    let json = serde_json::to_vec(&RecordedIdentity { node, shards }).map_err(io::Error::from);
    let write_result = json.and_then(|json| fs::write(data_dir.join(IDENTITY_FILE), json));
    if let Err(error) = write_result {
        tracing::debug!(%error, "cannot record the number of shards for `umbel config check`");
    }
}

/// Names the release whose formats the data may have. An earlier release would start and fail shard by shard.
const RELEASE_FILE: &str = "log/release";

/// Records that the upgrade to this release is final.
pub(crate) fn record_release(data_dir: &Path) -> io::Result<()> {
    if recorded_release(data_dir) == Some(Release::THIS) {
        return Ok(());
    }
    fs::write(data_dir.join(RELEASE_FILE), format!("{}\n", Release::THIS))
}

fn recorded_release(data_dir: &Path) -> Option<Release> {
    let text = fs::read_to_string(data_dir.join(RELEASE_FILE)).ok()?;
    Release::parse(text.trim())
}

/// Returns whether a process holds the lock.
pub(crate) fn is_in_use(data_dir: &Path) -> bool {
    let lock = File::open(data_dir.join("lock"));
    lock.is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// A data folder in use by this process.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    /// Holds the lock as long as it is open.
    _lock: File,
}

impl DataDir {
    /// Creates the directory if necessary and locks it. Its contents, and all files that this
    /// process creates later, are private to the user.
    pub fn open(path: &Path) -> Result<Self, DataError> {
        private::check(path)?;
        if let Some(release) = recorded_release(path).filter(|release| *release > Release::THIS) {
            let path = path.to_owned();
            return Err(DataError::LaterRelease { path, release });
        }

        private::set_private_umask();
        create_folder(path).map_err(file_error(path))?;
        private::restrict_permissions(path)?;

        let lock_path = path.join("lock");
        let lock = File::create(&lock_path).map_err(file_error(&lock_path))?;
        match lock.try_lock() {
            Ok(()) => Ok(Self {
                path: path.to_owned(),
                _lock: lock,
            }),
            Err(TryLockError::WouldBlock) => Err(DataError::InUse {
                path: path.to_owned(),
            }),
            Err(TryLockError::Error(source)) => Err(file_error(&lock_path)(source)),
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns a path inside the directory.
    pub fn join(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_is_used_by_one_process_at_a_time() {
        let folder = tempfile::tempdir().unwrap();
        let first = DataDir::open(folder.path()).unwrap();
        let second = DataDir::open(folder.path());
        assert!(matches!(second, Err(DataError::InUse { .. })));
        drop(first);
        DataDir::open(folder.path()).unwrap();
    }

    #[test]
    fn a_partial_restore_blocks_until_it_is_completed_or_discarded() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("data");
        let is_complete = || check_complete(&path).is_ok();
        assert!(
            is_complete(),
            "a missing directory is not a partial restore"
        );
        begin_restore(&path).unwrap();
        fs::create_dir(path.join("log")).unwrap();
        fs::write(path.join("lock"), "").unwrap();
        assert!(!is_complete());
        end_restore(&path).unwrap();
        assert!(is_complete());
        begin_restore(&path).unwrap();
        discard_restore(&path).unwrap();
        assert!(is_complete() && fs::read_dir(&path).unwrap().next().is_none());
    }

    #[test]
    fn the_directory_of_a_waiting_node_is_empty_until_it_has_an_identity() {
        let folder = tempfile::tempdir().unwrap();
        let cluster = DataDir::open(folder.path()).unwrap().join("cluster");
        fs::create_dir(&cluster).unwrap();
        fs::write(cluster.join("joining.key"), "").unwrap();
        assert!(is_empty(folder.path()).unwrap());
        fs::write(cluster.join("identity.json"), "").unwrap();
        assert!(!is_empty(folder.path()).unwrap());
    }

    #[test]
    fn lost_and_found_is_ignored() {
        let disk = tempfile::tempdir().unwrap();
        let found = disk.path().join("lost+found");
        fs::create_dir(&found).unwrap();
        assert!(is_empty(disk.path()).unwrap());
        assert!(is_empty(&disk.path().join("none")).unwrap());
        begin_restore(disk.path()).unwrap();
        assert!(!is_empty(disk.path()).unwrap());
        discard_restore(disk.path()).unwrap();
        assert!(found.exists() && is_empty(disk.path()).unwrap());
    }
}
