//! Saves the keys and certificates of an import, in one directory for each device.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use serde::Deserialize;
use umbel_core::ids::DeviceId;

use crate::ownership::{Reader, create_folder, grant_read};

#[derive(Deserialize)]
pub(super) struct Credentials {
    pub(super) device: DeviceId,
    certificate: String,
    private_key: Option<String>,
}

/// Fails if keys could not be saved, before any are issued.
pub(super) fn prepare(out_dir: &Path) -> io::Result<()> {
    create_folder(out_dir)?;
    tempfile::tempfile_in(out_dir).map(drop)
}

/// Makes all files durable at once, because a sync for each would take longer than the import.
pub(super) fn sync(out_dir: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(File::open(out_dir)?)?)
}

impl Credentials {
    /// Writes to `ID`, or to `ID.2` and so on if that directory has other credentials. Returns that number. Idempotent.
    pub(super) fn save(&self, out_dir: &Path, ca_pem: &str) -> io::Result<usize> {
        let key = self.private_key.as_deref().map(|key| ("device.key", key));
        let certificate_files = [
            ("ca.pem", ca_pem),
            ("device.pem", self.certificate.as_str()),
        ];
        let files: Vec<_> = key.into_iter().chain(certificate_files).collect();

        let mut directory = out_dir.join(self.device.as_str());
        let mut directory_number = 1;
        while !is_available(&directory, &files)? {
            directory_number += 1;
            directory = out_dir.join(format!("{}.{directory_number}", self.device));
        }

        create_folder(&directory)?;
        for (name, text) in files {
            let path = directory.join(name);
            let mode = if name == "device.key" { 0o600 } else { 0o644 };
            // An existing file would keep its permissions.
            if path.symlink_metadata().is_ok() {
                fs::remove_file(&path)?;
            }
            let mut file = OpenOptions::new()
                .write(true)
                .create_new(true)
                .mode(mode)
                .open(&path)?;
            file.write_all(text.as_bytes())?;
            grant_read(Reader::Owner, &path)?;
        }
        Ok(directory_number)
    }
}

/// Whether each file is missing, or is a complete or interrupted copy of its new content.
fn is_available(directory: &Path, files: &[(&str, &str)]) -> io::Result<bool> {
    for (name, text) in files {
        match fs::read(directory.join(name)) {
            Ok(existing) if !text.as_bytes().starts_with(&existing) => return Ok(false),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(_) | Err(_) => {},
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn an_imported_key_is_private_and_never_replaces_another() {
        let out = tempfile::tempdir().unwrap();
        let numbers = ["old", "old", "new", "new"].map(|text| {
            let credentials = Credentials {
                device: DeviceId::parse("door").unwrap(),
                certificate: text.to_owned(),
                private_key: Some(text.to_owned()),
            };
            credentials.save(out.path(), "ca").unwrap()
        });
        assert_eq!(numbers, [1, 1, 2, 2]);
        let key = out.path().join("door/device.key");
        assert_eq!(fs::read_to_string(&key).unwrap(), "old");
        assert_eq!(key.metadata().unwrap().mode() & 0o077, 0);
    }
}
