//! The folder or bucket of the scheduled backups. A backup gets its name there only when it is whole.

use std::{
    fmt, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use anyhow::{Result, ensure};
use futures_util::TryStreamExt as _;
use tokio::{
    fs::{self, File},
    io::AsyncWriteExt as _,
};
use umbel_media::{Bucket, BucketClient};

use super::schedule::BackupSettings;
use crate::cluster::BackupStream;

/// Ends the name of a file that is being written.
pub(super) const DRAFT_SUFFIX: &str = ".draft";
/// A larger backlog of unwritten pages would stall a Raft log on the same disk.
const SYNC_BYTES: usize = 8 << 20;

#[derive(Clone, Debug)]
pub enum Destination {
    /// Never created, because its absence can mean that a disk is not mounted.
    Folder(PathBuf),
    Bucket(Box<Bucket>),
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Folder(folder) => write!(f, "{}", folder.display()),
            Self::Bucket(bucket) => write!(f, "{bucket}"),
        }
    }
}

impl Destination {
    /// Lists the names that start with `prefix`.
    pub(super) async fn list(&self, prefix: &str) -> Result<Vec<String>> {
        let mut entries = match self {
            Self::Folder(folder) => fs::read_dir(folder).await?,
            Self::Bucket(bucket) => return Ok(client(bucket).list(prefix).await?),
        };
        let mut names = Vec::new();
        while let Some(entry) = entries.next_entry().await? {
            let name = entry.file_name().into_string().ok();
            names.extend(name.filter(|name| name.starts_with(prefix)));
        }
        Ok(names)
    }

    /// Idempotent.
    pub(super) async fn delete(&self, name: &str) -> Result<()> {
        match self {
            Self::Folder(folder) => match fs::remove_file(folder.join(name)).await {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                result => Ok(result?),
            },
            Self::Bucket(bucket) => Ok(client(bucket).delete(name).await?),
        }
    }
}

pub(super) async fn store(
    settings: &BackupSettings,
    name: &str,
    parts: BackupStream,
) -> Result<()> {
    let folder = match &settings.destination {
        Destination::Folder(folder) => folder,
        Destination::Bucket(bucket) => return upload(&client(bucket), name, parts).await,
    };

    let temp_path = folder.join(format!("{name}{DRAFT_SUFFIX}"));
    if let Err(error) = write_file(settings, &temp_path, parts).await {
        drop(fs::remove_file(&temp_path).await);
        return Err(error);
    }
    fs::rename(temp_path, folder.join(name)).await?;
    Ok(File::open(folder).await?.sync_all().await?)
}

async fn write_file(settings: &BackupSettings, path: &Path, mut parts: BackupStream) -> Result<()> {
    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .await?;
    let shares_disk = file.metadata().await?.dev() == fs::metadata(&settings.data_dir).await?.dev();

    let mut unsynced_bytes = 0;
    while let Some(part) = parts.try_next().await? {
        if shares_disk {
            let disk = rustix::fs::fstatvfs(&file)?;
            ensure!(
                disk.f_bavail.saturating_mul(disk.f_frsize) > settings.free_bytes_min,
                "the disk of the data directory would fall below `storage.warn_below`: free space, or use another disk"
            );
        }

        file.write_all(&part).await?;
        file.flush().await?;
        unsynced_bytes += part.len();
        if unsynced_bytes >= SYNC_BYTES {
            file.sync_data().await?;
            unsynced_bytes = 0;
        }
    }
    Ok(file.sync_all().await?)
}

async fn upload(client: &BucketClient, name: &str, mut parts: BackupStream) -> Result<()> {
    let mut upload = client.begin_upload(name).await?;
    let transfer = async {
        while let Some(part) = parts.try_next().await? {
            upload.write(&part).await?;
        }
        anyhow::Ok(upload.complete().await?)
    };
    let result = transfer.await;

    if result.is_err()
        && let Err(error) = upload.abort().await
    {
        tracing::warn!(name, %error, "cannot delete the parts of a failed backup");
    }
    result
}

fn client(bucket: &Bucket) -> BucketClient {
    BucketClient::new(bucket.clone()).without_metrics()
}
