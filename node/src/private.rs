//! Ownership and permissions of the data directory. It holds keys and device data, so only the
//! node's user may access it.

use std::{
    fs::{self, Metadata, Permissions},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown},
    path::{Path, PathBuf},
};

use rustix::{
    fs::{Access, AtFlags, CWD, Mode, accessat},
    io::Errno,
    process::{geteuid, umask},
};

use crate::datadir::{DataError, file_error};

/// The entries that Umbel creates in a data directory. Other entries are never changed.
const OWNED_ENTRIES: &[&str] = &[
    "certificates",
    "cluster",
    "history",
    "history-in-clickhouse",
    "history-in-s3",
    "history-spool",
    "local-admin-token",
    "lock",
    "log",
    "media",
    "restore.part",
    "restore.unfinished",
    "spool",
    "state",
    crate::config::VOLUME_LIMITS_FILE,
];
/// Created by the system in the root of a file system.
pub(crate) const LOST_AND_FOUND: &str = "lost+found";

/// Permission bits of group and others.
const OTHERS: u32 = 0o077;

/// Makes all files that this process creates private. The storage libraries set no permissions
/// themselves.
pub(crate) fn set_private_umask() {
    umask(Mode::RWXG | Mode::RWXO);
}

/// Visits Umbel's entries in a data directory, parents first. Follows top-level symbolic links,
/// because log and state may be on other disks.
fn walk(
    folder: &Path,
    visit: &mut dyn FnMut(&Path, &Metadata) -> Result<(), DataError>,
) -> Result<(), DataError> {
    // The directory's owner controls the link, so root follows it only to that user's files.
    let owner = fs::metadata(folder).ok().map(|stat| stat.uid());
    let may_follow = |path: &Path, stat: &Metadata| {
        !geteuid().is_root() || !path.is_symlink() || Some(stat.uid()) == owner
    };

    let roots = OWNED_ENTRIES.iter().map(|name| folder.join(name));
    let roots = roots.filter_map(|path| Some((fs::metadata(&path).ok()?, path)));
    let mut stack: Vec<(Metadata, PathBuf)> = roots
        .filter(|(stat, path)| may_follow(path, stat))
        .collect();

    while let Some((metadata, path)) = stack.pop() {
        visit(&path, &metadata)?;
        if metadata.is_dir() {
            let entries = match fs::read_dir(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                entries => entries.map_err(file_error(&path))?,
            };
            for entry in entries {
                let entry = entry.map_err(file_error(&path))?;
                // Skip deleted entries, and links, whose permissions have no effect.
                if let Some(metadata) = entry.metadata().ok().filter(|stat| !stat.is_symlink()) {
                    stack.push((metadata, entry.path()));
                }
            }
        }
    }
    Ok(())
}

/// Checks that this process has the access that a node needs.
fn check_access(path: &Path, metadata: &Metadata) -> Result<(), DataError> {
    let traverse = if metadata.is_dir() {
        Access::EXEC_OK
    } else {
        Access::empty()
    };
    let required = Access::READ_OK | Access::WRITE_OK | traverse;
    let error = match accessat(CWD, path, required, AtFlags::EACCESS) {
        // A running node may have removed the file.
        Ok(()) | Err(Errno::NOENT) => return Ok(()),
        Err(error) => error,
    };

    let owner = metadata.uid();
    let user = geteuid().as_raw();
    Err(if owner == user {
        file_error(path)(error.into())
    } else {
        let path = path.to_owned();
        DataError::Foreign { path, owner, user }
    })
}

/// Checks that this user can use or create the directory. Changes nothing.
pub(crate) fn check(folder: &Path) -> Result<(), DataError> {
    let folder = std::path::absolute(folder).map_err(file_error(folder))?;
    let mut ancestors = folder.ancestors();
    if let Some(path) = ancestors.find(|path| path.exists() || path.is_symlink())
        && !path.exists()
    {
        let (path, target) = (
            path.to_owned(),
            fs::read_link(path).map_err(file_error(path))?,
        );
        return Err(DataError::Unmounted { path, target });
    }

    let existing = folder.ancestors().find(|path| path.exists());
    let existing = existing.unwrap_or(&folder);
    let metadata = fs::metadata(existing).map_err(file_error(existing))?;
    if !metadata.is_dir() {
        return Err(file_error(existing)(io::ErrorKind::NotADirectory.into()));
    }
    check_access(existing, &metadata)?;
    walk(&folder, &mut check_access)
}

/// Removes the permissions of group and others, and logs a warning if there were any.
pub(crate) fn restrict_permissions(folder: &Path) -> Result<(), DataError> {
    let mut restricted_count = 0;
    let mut make_private = |path: &Path, metadata: &Metadata| {
        let mode = metadata.permissions().mode();
        let is_owner = geteuid().is_root() || metadata.uid() == geteuid().as_raw();
        if mode & OTHERS != 0 && is_owner {
            let mode = Permissions::from_mode(mode & !OTHERS);
            fs::set_permissions(path, mode).map_err(file_error(path))?;
            restricted_count += 1;
        }
        Ok(())
    };

    if has_only_node_files(folder).map_err(file_error(folder))? {
        make_private(folder, &fs::metadata(folder).map_err(file_error(folder))?)?;
    }
    walk(folder, &mut make_private)?;

    if restricted_count > 0 {
        tracing::warn!(
            files = restricted_count,
            data_dir = %folder.display(),
            "other users could read files in the data directory; the files are private now"
        );
    }
    Ok(())
}

/// Whether a folder is used for nothing else.
fn has_only_node_files(folder: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name();
        if name != LOST_AND_FOUND && !OWNED_ENTRIES.iter().any(|owned| name == *owned) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the directory's owner if this process runs as root and the owner is another user.
pub(crate) fn non_root_owner(folder: &Path) -> Option<u32> {
    let owner = fs::metadata(folder).ok()?.uid();
    (geteuid().is_root() && owner != 0).then_some(owner)
}

/// After a command run as root, transfers the files to the owner of the data directory. Returns a
/// hint if that owner is root.
pub(crate) fn chown_to_owner(folder: &Path) -> Result<Option<String>, DataError> {
    if !geteuid().is_root() || !folder.exists() {
        return Ok(None);
    }
    let owner = fs::metadata(folder).map_err(file_error(folder))?;
    if owner.uid() == 0 {
        return Ok(Some(format!(
            "{0} belongs to root. To run the node as another user, first run: chown -R USER: {0}",
            folder.display()
        )));
    }

    walk(folder, &mut |path, metadata| {
        if metadata.uid() == owner.uid() {
            return Ok(());
        }
        lchown(path, Some(owner.uid()), Some(owner.gid())).map_err(file_error(path))
    })?;
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    fn open_to_all(path: &Path) {
        let mode = if path.is_dir() { 0o755 } else { 0o644 };
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    #[test]
    fn readable_files_become_private_at_start() {
        let home = tempfile::tempdir().unwrap();
        let data = home.path().join("data");
        let sled = data.join("state/sled");
        fs::create_dir_all(&sled).unwrap();
        fs::write(sled.join("db"), "shadows").unwrap();
        let paths = [
            data.clone(),
            data.join("state"),
            sled.clone(),
            sled.join("db"),
        ];
        for path in &paths {
            open_to_all(path);
        }
        restrict_permissions(&data).unwrap();
        assert_eq!(paths.map(|path| mode(&path)), [0o700, 0o700, 0o700, 0o600]);
    }

    #[test]
    fn a_shared_directory_and_foreign_entries_are_unchanged() {
        let home = tempfile::tempdir().unwrap();
        let (ours, theirs) = (home.path().join("log"), home.path().join("postgresql"));
        for path in [&ours, &theirs] {
            fs::create_dir(path).unwrap();
            open_to_all(path);
        }
        open_to_all(home.path());
        restrict_permissions(home.path()).unwrap();
        assert_eq!(
            [home.path(), &theirs, &ours].map(mode),
            [0o755, 0o755, 0o700]
        );
    }

    #[test]
    fn a_folder_on_a_disk_that_is_not_mounted_is_named() {
        let home = tempfile::tempdir().unwrap();
        let (data, disk) = (home.path().join("data"), home.path().join("disk"));
        std::os::unix::fs::symlink(disk.join("umbel"), &data).unwrap();
        for folder in [&data, &data.join("node-1")] {
            let refused = check(folder).unwrap_err().to_string();
            assert!(refused.contains("is its disk mounted?"), "{refused}");
        }
        fs::create_dir_all(disk.join("umbel")).unwrap();
        check(&data.join("node-1")).unwrap();
    }

    #[test]
    fn log_and_state_may_be_on_other_disks() {
        let home = tempfile::tempdir().unwrap();
        let (data, disk) = (home.path().join("data"), home.path().join("disk"));
        fs::create_dir_all(&data).unwrap();
        fs::create_dir_all(&disk).unwrap();
        fs::write(disk.join("1.log"), "").unwrap();
        open_to_all(&disk.join("1.log"));
        std::os::unix::fs::symlink(&disk, data.join("log")).unwrap();
        std::os::unix::fs::symlink(&data, disk.join("round")).unwrap();
        restrict_permissions(&data).unwrap();
        assert_eq!(mode(&disk.join("1.log")), 0o600);
    }
}
