//! Artifact files on the local disk, named by their SHA-256.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, Write as _},
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::{TryStreamExt as _, stream::BoxStream};
use ring::digest::{Context, SHA256};
use tokio::{sync::Semaphore, task::spawn_blocking};
use umbel_core::artifacts::BYTES_MAX;

use super::verification::Verification;

pub(crate) type Digest = [u8; 32];

/// Concurrent reads. A small number also keeps downloads from crowding out other tasks.
const READS_MAX: usize = 2;
/// Artifacts leave this much disk space for other data.
const FREE_BYTES_MIN: u64 = 256 << 20;
/// A file without an artifact is kept this long, because an upload precedes its artifact.
const UNUSED_LIFETIME: Duration = Duration::from_hours(1);

pub struct Files {
    dir: Arc<Path>,
    read_permits: Semaphore,
    verifications: Arc<parking_lot::Mutex<BTreeMap<Digest, Arc<Verification>>>>,
    /// Allows one verification at a time.
    verify_lock: Arc<tokio::sync::Mutex<()>>,
}

impl Files {
    pub fn new(data_dir: &Path) -> Self {
        Self {
            dir: data_dir.join("artifacts").into(),
            read_permits: Semaphore::new(READS_MAX),
            verifications: Arc::default(),
            verify_lock: Arc::default(),
        }
    }

    pub fn path(&self, digest: &Digest) -> PathBuf {
        self.dir.join(hex::encode(digest))
    }

    fn last_verification(
        &self,
        digest: &Digest,
        metadata: &fs::Metadata,
    ) -> Option<Arc<Verification>> {
        self.verifications
            .lock()
            .get(digest)
            .filter(|verification| verification.applies_to(metadata))
            .cloned()
    }

    /// Whether the file exists without known damage. Does not wait for a verification.
    pub(super) async fn is_present(&self, digest: &Digest, size: u64) -> bool {
        tokio::fs::metadata(self.path(digest))
            .await
            .is_ok_and(|metadata| {
                metadata.len() == size
                    && self
                        .last_verification(digest, &metadata)
                        .is_none_or(|verification| !verification.is_damaged())
            })
    }

    pub(super) async fn is_intact(&self, digest: &Digest, size: u64) -> bool {
        self.verify(digest, |_| true)
            .await
            .is_ok_and(|verification| verification.size() == size && !verification.is_damaged())
    }

    /// Repeats a verification that is old. Reads continue meanwhile.
    pub(super) async fn scrub(&self, digest: &Digest) -> io::Result<()> {
        self.verify(digest, |verification| !verification.is_scrub_due())
            .await
            .map(drop)
    }

    /// Verifies the file, unless it is unchanged since a verification that `is_recent`.
    async fn verify(
        &self,
        digest: &Digest,
        is_recent: fn(&Verification) -> bool,
    ) -> io::Result<Arc<Verification>> {
        let path = self.path(digest);
        let metadata = tokio::fs::metadata(&path).await?;
        let recent_verification = || {
            self.last_verification(digest, &metadata)
                .filter(|previous| is_recent(previous))
        };
        if let Some(previous) = recent_verification() {
            return Ok(previous);
        }

        let guard = Arc::clone(&self.verify_lock).lock_owned().await;
        if let Some(previous) = recent_verification() {
            return Ok(previous);
        }

        // The thread stores the result, because the caller may time out first.
        let verifications = Arc::clone(&self.verifications);
        let digest = *digest;
        spawn_blocking(move || {
            let verification = Arc::new(Verification::run(&fs::File::open(path)?, digest)?);
            verifications
                .lock()
                .insert(digest, Arc::clone(&verification));
            drop(guard);
            Ok(verification)
        })
        .await?
    }

    /// Reads ranges of a file. Fails instead of returning damaged bytes.
    pub async fn read(&self, digest: &Digest, ranges: Vec<Range<u64>>) -> io::Result<Vec<Bytes>> {
        let verification = self.verify(digest, |_| true).await?;
        let path = self.path(digest);
        let _permit = self.read_permits.acquire().await;
        spawn_blocking(move || {
            let file = fs::File::open(path)?;
            ranges
                .into_iter()
                .map(|range| verification.read(&file, range))
                .collect()
        })
        .await?
    }

    /// Stores a file durably, and returns its size. Fails with `InvalidData` unless it has the `expected_digest` digest.
    pub async fn write(
        &self,
        expected_digest: &Digest,
        mut chunks: BoxStream<'_, io::Result<Bytes>>,
    ) -> io::Result<u64> {
        let invalid = |reason: String| io::Error::new(io::ErrorKind::InvalidData, reason);
        let dir = Arc::clone(&self.dir);
        let mut file = spawn_blocking(move || {
            fs::create_dir_all(&dir)?;
            let file = tempfile::NamedTempFile::new_in(dir)?;
            // A site's download can pause for longer than an unused file is kept.
            file.as_file().lock().map(|()| file)
        })
        .await??;

        let mut hasher = Context::new(&SHA256);
        let mut size = 0;
        while let Some(chunk) = chunks.try_next().await? {
            size += chunk.len() as u64;
            if size > BYTES_MAX {
                return Err(invalid("the file is larger than 1 GiB".to_owned()));
            }
            (file, hasher) = spawn_blocking(move || {
                let disk = rustix::fs::fstatvfs(file.as_file())?;
                if disk.f_bavail.saturating_mul(disk.f_frsize) < FREE_BYTES_MIN {
                    return Err(io::ErrorKind::StorageFull.into());
                }
                hasher.update(&chunk);
                file.write_all(&chunk).map(|()| (file, hasher))
            })
            .await??;
        }

        let actual_digest = hasher.finish();
        if actual_digest.as_ref() != expected_digest {
            return Err(invalid(format!(
                "the file has the SHA-256 {}, not {}",
                hex::encode(actual_digest),
                hex::encode(expected_digest)
            )));
        }

        let path = self.path(expected_digest);
        spawn_blocking(move || {
            file.as_file().sync_all()?;
            file.persist(&path)?;
            // The directory of the artifacts may be new, too.
            path.ancestors()
                .skip(1)
                .take(2)
                .try_for_each(|dir| fs::File::open(dir)?.sync_all())
                .map(|()| size)
        })
        .await?
    }

    /// Keeps an unused file for another hour, because an artifact is about to use it. The next read verifies it again.
    pub(super) async fn touch(&self, digest: &Digest) -> io::Result<()> {
        let path = self.path(digest);
        let now = rustix::fs::Timespec {
            tv_sec: 0,
            tv_nsec: rustix::fs::UTIME_NOW,
        };
        let times = rustix::fs::Timestamps {
            last_access: now,
            last_modification: now,
        };
        spawn_blocking(move || Ok(rustix::fs::futimens(fs::File::open(path)?, &times)?)).await?
    }

    pub(super) async fn delete_unused(&self, used: Vec<Digest>) -> io::Result<()> {
        self.verifications
            .lock()
            .retain(|digest, _| used.contains(digest));
        let (dir, used): (_, BTreeSet<_>) = (
            Arc::clone(&self.dir),
            used.iter().map(|digest| self.path(digest)).collect(),
        );

        spawn_blocking(move || {
            for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
                let is_old = || {
                    entry
                        .metadata()
                        .and_then(|file| file.modified())
                        .is_ok_and(|at| at.elapsed().is_ok_and(|age| age > UNUSED_LIFETIME))
                };
                let is_being_written = || {
                    fs::File::open(entry.path()).is_ok_and(|file| {
                        matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock))
                    })
                };
                if !used.contains(&entry.path()) && is_old() && !is_being_written() {
                    fs::remove_file(entry.path())?;
                }
            }
            Ok(())
        })
        .await?
    }
}
