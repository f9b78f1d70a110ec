//! Restricts the data directory to the service's user, because it holds device data.

use std::{
    fs::{self, DirBuilder, File, OpenOptions, Permissions},
    io,
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _},
    path::Path,
};

pub(crate) const FILE_MODE: u32 = 0o600;
const DIR_MODE: u32 = 0o700;
/// Bits for the group and for others.
const OPEN_TO_OTHERS: u32 = 0o077;

/// Creates a directory if needed, and recursively removes group and other permissions.
pub(crate) fn create_private_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(DIR_MODE)
        .create(path)?;
    restrict_permissions(path)
}

/// Creates a file, or empties one.
pub(crate) fn create(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options
        .write(true)
        .create(true)
        .truncate(true)
        .mode(FILE_MODE);
    options.open(path)
}

/// Recursively removes group and other permissions, which an earlier release or a library may have
/// left set.
pub(crate) fn restrict_permissions(path: &Path) -> io::Result<()> {
    let metadata = match fs::symlink_metadata(path) {
        Ok(metadata) => metadata,
        // removed meanwhile
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    if metadata.is_symlink() {
        return Ok(());
    }

    let mode = metadata.permissions().mode();
    if mode & OPEN_TO_OTHERS != 0 {
        let restricted = Permissions::from_mode(mode & !OPEN_TO_OTHERS);
        match fs::set_permissions(path, restricted) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                let path = path.display();
                tracing::warn!(%path, "other users can access this path, and another user owns it: restrict its permissions");
            },
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {},
        }
    }

    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            restrict_permissions(&entry?.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_and_existing_paths_are_restricted_to_the_owner() {
        let home = tempfile::tempdir().expect("temporary directory");
        let mode = |name: &str| {
            let found = fs::metadata(home.path().join(name)).expect("there");
            found.permissions().mode() & 0o777
        };
        create_private_dir(&home.path().join("new/inner")).expect("made");
        create(&home.path().join("new/file")).expect("made");
        assert_eq!((mode("new/inner"), mode("new/file")), (0o700, 0o600));
        let old = home.path().join("old");
        fs::create_dir(&old).expect("made");
        fs::write(old.join("row"), "secret").expect("written");
        for (name, open) in [("old", 0o755), ("old/row", 0o644)] {
            let open = Permissions::from_mode(open);
            fs::set_permissions(home.path().join(name), open).expect("opened");
        }
        create_private_dir(&old).expect("closed");
        assert_eq!((mode("old"), mode("old/row")), (0o700, 0o600));
    }
}
