//! The data folder, locked by one process. What it was made for (node id, number of shards) is checked where the
//! shards start, and noted here for `umbel config check`.

use std::{
    ffi::OsStr,
    fs::{self, File, TryLockError},
    io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use thiserror::Error;
use umbel_cluster::Identity;
use umbel_core::ids::NodeId;
use umbel_ctl::ownership::create_folder;

use crate::private;

/// Why a data folder cannot be used. Nothing in it was changed.
#[derive(Debug, Error)]
pub enum DataError {
    /// The folder could not be made, or its lock not be taken.
    #[error("{path}: {source}")]
    File {
        /// Which file.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// A backup was being restored into it when the process ended: part of the data is there.
    #[error(
        "{path} holds a partial backup, because `umbel restore` did not finish: empty it and restore again"
    )]
    Unfinished {
        /// The folder.
        path: PathBuf,
    },
    /// A link that leads nowhere.
    #[error("{path} is a link to {target}, which is not there: is its disk mounted?")]
    Unmounted {
        /// The link.
        path: PathBuf,
        /// Where it leads.
        target: PathBuf,
    },
    /// Somebody else's, and closed to this process.
    #[error(
        "{path} belongs to user {owner}, and user {user}, who runs this, cannot use it: chown -R {user}: the data folder"
    )]
    Foreign {
        /// A file or folder.
        path: PathBuf,
        /// Its owner's number.
        owner: u32,
        /// The number of who runs this process.
        user: u32,
    },
    /// `umbel cluster recover` did not come to its end.
    #[error(
        "{path} belongs to no cluster yet, because `umbel cluster recover` did not finish: run it again"
    )]
    Unrecovered {
        /// The folder.
        path: PathBuf,
    },
    /// Another process has it.
    #[error("{path} is in use by another process")]
    InUse {
        /// The folder.
        path: PathBuf,
    },
}

/// Says which file the system spoke of.
pub(crate) fn at(path: &Path) -> impl Fn(io::Error) -> DataError {
    let path = path.to_owned();
    move |source| DataError::File {
        path: path.clone(),
        source,
    }
}

/// The file that says that a backup is there in part.
const UNFINISHED: &str = "restore.unfinished";
/// The file that says that a lost cluster's data is not a new cluster's yet.
const UNRECOVERED: &str = "recover.unfinished";

/// From now on no node starts with the folder, also after a crash, until the recovery is complete.
pub(crate) fn begin_recovery(path: &Path) -> io::Result<()> {
    File::create(path.join(UNRECOVERED))?.sync_all()?;
    File::open(path)?.sync_all()
}

/// The data is that of the new cluster, durably.
pub(crate) fn end_recovery(path: &Path) -> io::Result<()> {
    match fs::remove_file(path.join(UNRECOVERED)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => File::open(path)?.sync_all(),
    }
}

/// From now on the folder holds a part of a backup, also after a crash: no node starts with it. It is made if it is not
/// there.
pub(crate) fn begin_restore(path: &Path) -> io::Result<()> {
    private::from_now_on();
    create_folder(path)?;
    File::create(path.join(UNFINISHED))?.sync_all()?;
    File::open(path)?.sync_all()
}

/// All of the backup is there, durably.
pub(crate) fn end_restore(path: &Path) -> io::Result<()> {
    fs::remove_file(path.join(UNFINISHED))?;
    File::open(path)?.sync_all()
}

/// Whether there is nothing in a folder but what the system puts onto each disk. One that is not there is empty.
pub(crate) fn is_empty(path: &Path) -> io::Result<bool> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
        entries => entries?,
    };
    for entry in entries {
        if entry?.file_name() != private::OF_THE_SYSTEM {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Removes everything of a backup that could not be restored; what says that it is a part goes last.
pub(crate) fn empty(path: &Path) -> io::Result<()> {
    for entry in fs::read_dir(path)? {
        let entry = entry?.path();
        let stays = |name: &OsStr| name == UNFINISHED || name == private::OF_THE_SYSTEM;
        if entry.file_name().is_some_and(stays) {
            continue;
        }
        if entry.is_dir() {
            fs::remove_dir_all(entry)?;
        } else {
            fs::remove_file(entry)?;
        }
    }
    File::open(path)?.sync_all()?;
    end_restore(path)
}

/// Whether a node may start with what is in the folder.
pub(crate) fn check_whole(path: &Path) -> Result<(), DataError> {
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

/// A copy of what the log says of whose data it is. The log is believed, and this can be read while a node has the folder.
const MADE_FOR: &str = "log/made-for.json";

#[derive(Serialize, Deserialize)]
struct MadeFor {
    node: u64,
    shards: u16,
}

/// The node and the number of shards that the data is for, if that was noted.
pub(crate) fn made_for(path: &Path) -> Option<Identity> {
    let noted = fs::read(path.join(MADE_FOR)).ok()?;
    let MadeFor { node, shards } = serde_json::from_slice(&noted).ok()?;
    let node = NodeId(node);
    Some(Identity { node, shards })
}

/// Notes it for [`made_for`]. A node starts without the note as well.
pub(crate) fn note_made_for(path: &Path, data: Identity) {
    if made_for(path) == Some(data) {
        return;
    }
    let (node, shards) = (data.node.0, data.shards);
    let noted = serde_json::to_vec(&MadeFor { node, shards }).map_err(io::Error::from);
    let written = noted.and_then(|noted| fs::write(path.join(MADE_FOR), noted));
    if let Err(error) = written {
        tracing::debug!(%error, "cannot record the number of shards for `umbel config check`");
    }
}

/// Whether a process has the folder.
pub(crate) fn is_in_use(path: &Path) -> bool {
    let lock = File::open(path.join("lock"));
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
    /// Makes the folder if it is not there, and locks it. Nobody else can read what is in it, or what this process makes
    /// from now on.
    pub fn open(path: &Path) -> Result<Self, DataError> {
        private::check(path)?;
        private::from_now_on();
        create_folder(path).map_err(at(path))?;
        private::tighten(path)?;
        let lock_path = path.join("lock");
        let lock = File::create(&lock_path).map_err(at(&lock_path))?;
        match lock.try_lock() {
            Ok(()) => Ok(Self {
                path: path.to_owned(),
                _lock: lock,
            }),
            Err(TryLockError::WouldBlock) => Err(DataError::InUse {
                path: path.to_owned(),
            }),
            Err(TryLockError::Error(source)) => Err(at(&lock_path)(source)),
        }
    }

    /// A folder inside.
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
    fn a_folder_with_a_part_of_a_backup_is_not_whole_until_it_is_empty_or_complete() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("data");
        let whole = || check_whole(&path).is_ok();
        assert!(whole(), "nothing is not a part");
        begin_restore(&path).unwrap();
        fs::create_dir(path.join("log")).unwrap();
        fs::write(path.join("lock"), "").unwrap();
        assert!(!whole());
        end_restore(&path).unwrap();
        assert!(whole());
        begin_restore(&path).unwrap();
        empty(&path).unwrap();
        assert!(whole() && fs::read_dir(&path).unwrap().next().is_none());
    }

    #[test]
    fn what_the_system_puts_onto_a_new_disk_is_nobodys_data() {
        let disk = tempfile::tempdir().unwrap();
        let found = disk.path().join("lost+found");
        fs::create_dir(&found).unwrap();
        assert!(is_empty(disk.path()).unwrap());
        assert!(is_empty(&disk.path().join("none")).unwrap());
        begin_restore(disk.path()).unwrap();
        assert!(!is_empty(disk.path()).unwrap());
        empty(disk.path()).unwrap();
        assert!(found.exists() && is_empty(disk.path()).unwrap());
    }
}
