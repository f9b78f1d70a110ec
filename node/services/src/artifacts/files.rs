//! Artifact files on the local disk, named by their SHA-256.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Write as _},
    ops::Range,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::{TryStreamExt as _, stream::BoxStream};
use ring::digest::{Context, SHA256};
use tokio::{sync::Semaphore, task::spawn_blocking};
use umbel_core::artifacts::BYTES_MAX;

pub(crate) type Digest = [u8; 32];

/// Concurrent reads. A small number also keeps downloads from crowding out other tasks.
const READS_MAX: usize = 2;
/// Artifacts leave this much disk space for other data.
const FREE_BYTES_MIN: u64 = 256 << 20;
/// A file without an artifact is kept this long, because an upload precedes its artifact.
const UNUSED_LIFETIME: Duration = Duration::from_hours(1);

pub struct Files {
    dir: Arc<Path>,
    reads: Semaphore,
}

impl Files {
    pub fn new(data_dir: &Path) -> Self {
        Self {
            dir: data_dir.join("artifacts").into(),
            reads: Semaphore::new(READS_MAX),
        }
    }

    pub fn path(&self, digest: &Digest) -> PathBuf {
        self.dir.join(hex::encode(digest))
    }

    pub(super) async fn size(&self, digest: &Digest) -> Option<u64> {
        Some(tokio::fs::metadata(self.path(digest)).await.ok()?.len())
    }

    /// Reads ranges of a file.
    pub async fn read(&self, digest: &Digest, ranges: Vec<Range<u64>>) -> io::Result<Vec<Bytes>> {
        let (_permit, path) = (self.reads.acquire().await, self.path(digest));
        spawn_blocking(move || {
            let file = fs::File::open(path)?;
            let read = |range: Range<u64>| {
                let mut bytes = vec![
                    0;
                    (range.end - range.start)
                        .try_into()
                        .map_err(io::Error::other)?
                ];
                file.read_exact_at(&mut bytes, range.start)
                    .map(|()| bytes.into())
            };
            ranges.into_iter().map(read).collect()
        })
        .await?
    }

    /// Stores a file durably, and returns its size. Fails with `InvalidData` unless it has the `expected` digest.
    pub async fn write(
        &self,
        expected: &Digest,
        mut chunks: BoxStream<'_, io::Result<Bytes>>,
    ) -> io::Result<u64> {
        let invalid = |why: String| io::Error::new(io::ErrorKind::InvalidData, why);
        let dir = Arc::clone(&self.dir);
        let mut file = spawn_blocking(move || {
            fs::create_dir_all(&dir).and_then(|()| tempfile::NamedTempFile::new_in(dir))
        })
        .await??;
        let (mut hash, mut size) = (Context::new(&SHA256), 0);
        while let Some(chunk) = chunks.try_next().await? {
            size += chunk.len() as u64;
            if size > BYTES_MAX {
                return Err(invalid("the file is larger than 1 GiB".to_owned()));
            }
            (file, hash) = spawn_blocking(move || {
                let disk = rustix::fs::fstatvfs(file.as_file())?;
                if disk.f_bavail.saturating_mul(disk.f_frsize) < FREE_BYTES_MIN {
                    return Err(io::ErrorKind::StorageFull.into());
                }
                hash.update(&chunk);
                file.write_all(&chunk).map(|()| (file, hash))
            })
            .await??;
        }
        let found = hash.finish();
        if found.as_ref() != expected {
            return Err(invalid(format!(
                "the file has the SHA-256 {}, not {}",
                hex::encode(found),
                hex::encode(expected)
            )));
        }
        let path = self.path(expected);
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

    /// Keeps an unused file for another hour, because an artifact is about to use it.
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
                if !used.contains(&entry.path()) && is_old() {
                    fs::remove_file(entry.path())?;
                }
            }
            Ok(())
        })
        .await?
    }
}
