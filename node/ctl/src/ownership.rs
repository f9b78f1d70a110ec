//! Ownership of files that commands create when they run as root.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown},
    path::Path,
};

use rustix::process::geteuid;

/// Creates a folder and its parents. If root creates them inside another user's folder, that user owns them.
pub fn create_folder(folder: &Path) -> io::Result<()> {
    let missing_dirs: Vec<_> = folder
        .ancestors()
        .take_while(|path| !path.as_os_str().is_empty() && !path.exists())
        .collect();
    fs::create_dir_all(folder)?;

    let parent = missing_dirs
        .last()
        .and_then(|topmost_dir| topmost_dir.parent());
    let Some(parent) = parent.filter(|_| geteuid().is_root()) else {
        return Ok(());
    };
    let parent = if parent.as_os_str().is_empty() {
        Path::new(".")
    } else {
        parent
    };

    let parent_metadata = fs::metadata(parent)?;
    for created_dir in missing_dirs.iter().filter(|_| parent_metadata.uid() != 0) {
        chown(
            created_dir,
            Some(parent_metadata.uid()),
            Some(parent_metadata.gid()),
        )?;
    }
    Ok(())
}

/// The intended reader of a file that root created in another user's folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reader {
    /// The owner of the folder.
    Owner,
    /// The server too. Its user belongs to the directory's group, as with `/etc/umbel`.
    Server,
}

/// Makes a file that root created readable for `reader`. Does nothing for other users.
pub fn grant_read(reader: Reader, file: &Path) -> io::Result<()> {
    let folder = match file.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        Some(_) | None => Path::new("."),
    };
    let folder = fs::metadata(folder)?;
    let user = folder.uid();
    let group = folder.gid();
    if !geteuid().is_root() {
        return Ok(());
    }

    if user != 0 {
        chown(file, Some(user), Some(group))?;
    } else if group != 0 && reader == Reader::Server {
        chown(file, None, Some(group))?;
        let mode = fs::metadata(file)?.permissions().mode();
        fs::set_permissions(file, Permissions::from_mode(mode | 0o040))?;
    }
    Ok(())
}
