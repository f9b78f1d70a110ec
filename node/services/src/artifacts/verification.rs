//! Detects damaged files. A pass over a whole file checks its SHA-256 and keeps a CRC of each block
//! in memory. Every read checks its blocks, so later damage reaches no device either.

use std::{
    fs::{File, Metadata},
    io::{self, BufReader, Read as _},
    ops::Range,
    os::unix::fs::{FileExt as _, MetadataExt as _},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use bytes::Bytes;
use ring::digest::{Context, SHA256};
use tokio::time::Instant;

use super::files::Digest;

/// The checksums take a thousandth of the file's size.
const BLOCK_BYTES: usize = 4 << 10;
/// Finds damage in files that no device reads, while other replicas are still intact.
const SCRUB_INTERVAL: Duration = Duration::from_hours(24);
/// A read error can be transient.
const DAMAGED_SCRUB_INTERVAL: Duration = Duration::from_mins(10);

pub(super) struct Verification {
    digest: Digest,
    metadata: Metadata,
    checksums: Vec<u32>,
    is_damaged: AtomicBool,
    verified_at: Instant,
}

impl Verification {
    /// Reads the whole file. Blocks.
    pub(super) fn run(file: &File, digest: Digest) -> io::Result<Self> {
        let mut verification = Self {
            digest,
            metadata: file.metadata()?,
            checksums: Vec::new(),
            is_damaged: AtomicBool::new(false),
            verified_at: Instant::now(),
        };
        if let Err(error) = verification.scan(file) {
            verification.mark_damaged(&error);
        }
        Ok(verification)
    }

    fn scan(&mut self, file: &File) -> io::Result<()> {
        let mut reader = BufReader::with_capacity(64 * BLOCK_BYTES, file);
        let mut hasher = Context::new(&SHA256);
        let mut block = Vec::with_capacity(BLOCK_BYTES);
        while reader
            .by_ref()
            .take(BLOCK_BYTES as u64)
            .read_to_end(&mut block)?
            > 0
        {
            hasher.update(&block);
            self.checksums.push(crc32fast::hash(&block));
            block.clear();
        }

        if hasher.finish().as_ref() == self.digest {
            Ok(())
        } else {
            Err(damaged())
        }
    }

    /// Whether the file was neither replaced nor modified since the verification.
    pub(super) fn applies_to(&self, current: &Metadata) -> bool {
        let identity = |file: &Metadata| (file.ino(), file.len(), file.modified().ok());
        identity(&self.metadata) == identity(current)
    }

    pub(super) fn size(&self) -> u64 {
        self.metadata.len()
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Relaxed)
    }

    pub(super) fn is_scrub_due(&self) -> bool {
        self.verified_at.elapsed()
            >= if self.is_damaged() {
                DAMAGED_SCRUB_INTERVAL
            } else {
                SCRUB_INTERVAL
            }
    }

    fn mark_damaged(&self, error: &io::Error) {
        if !self.is_damaged.swap(true, Ordering::Relaxed) {
            tracing::warn!(sha256 = hex::encode(self.digest), %error, "a firmware file is damaged: this node does not serve it until it has an intact replica");
        }
    }

    /// Reads a range, and checks the blocks that contain it. Blocks.
    pub(super) fn read(&self, file: &File, range: Range<u64>) -> io::Result<Bytes> {
        if self.is_damaged() {
            return Err(damaged());
        }
        let to_index = |offset: u64| usize::try_from(offset).map_err(io::Error::other);
        let size = to_index(self.metadata.len())?;
        let range = to_index(range.start)?..to_index(range.end)?;
        if range.start > range.end || range.end > size {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        let first_block = range.start / BLOCK_BYTES;
        let start = first_block * BLOCK_BYTES;
        let mut bytes = vec![0; size.min(range.end.next_multiple_of(BLOCK_BYTES)) - start];
        let result = file.read_exact_at(&mut bytes, start as u64).and_then(|()| {
            let mut blocks = bytes.chunks(BLOCK_BYTES).zip(first_block..);
            let is_intact = blocks
                .all(|(block, number)| self.checksums.get(number) == Some(&crc32fast::hash(block)));
            is_intact.then_some(()).ok_or_else(damaged)
        });
        result.inspect_err(|error| self.mark_damaged(error))?;

        // A copy, so that a small range does not keep its blocks in memory.
        Ok(Bytes::copy_from_slice(
            bytes
                .get(range.start - start..range.end - start)
                .ok_or_else(damaged)?,
        ))
    }
}

fn damaged() -> io::Error {
    io::Error::other("the file does not match its checksum")
}

#[cfg(test)]
mod tests {
    use futures_util::{StreamExt as _, stream};

    use super::*;
    use crate::artifacts::Files;

    const SIZE: u64 = 10_000;

    fn image() -> Bytes {
        (0..5_000_u16).flat_map(u16::to_le_bytes).collect()
    }

    async fn store(files: &Files) -> Digest {
        let digest = ring::digest::digest(&SHA256, &image())
            .as_ref()
            .try_into()
            .unwrap();
        files
            .write(&digest, stream::iter([Ok(image())]).boxed())
            .await
            .unwrap();
        assert!(files.is_intact(&digest, SIZE).await);
        digest
    }

    /// Leaves the metadata unchanged, as a failing disk does.
    fn damage(files: &Files, digest: &Digest) {
        let file = File::options()
            .write(true)
            .open(files.path(digest))
            .unwrap();
        let modified = file.metadata().unwrap().modified().unwrap();
        file.write_all_at(&[0; 512], 4_096).unwrap();
        file.set_modified(modified).unwrap();
    }

    #[tokio::test]
    async fn a_read_finds_new_damage_and_a_write_repairs_it() {
        let folder = tempfile::tempdir().unwrap();
        let files = Files::new(folder.path());
        let digest = store(&files).await;
        let ranges = || vec![4_000..4_200, 9_999..SIZE];
        assert!(
            files
                .read(&digest, vec![0..1, SIZE..SIZE + 1])
                .await
                .is_err()
        );
        assert!(files.is_present(&digest, SIZE).await);

        damage(&files, &digest);
        assert!(files.read(&digest, ranges()).await.is_err());
        assert!(!files.is_present(&digest, SIZE).await);

        store(&files).await;
        assert_eq!(
            files.read(&digest, ranges()).await.unwrap(),
            [image().slice(4_000..4_200), image().slice(9_999..)]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_restart_or_a_scrub_finds_damage_that_no_read_has_met() {
        let folder = tempfile::tempdir().unwrap();
        let files = Files::new(folder.path());
        let digest = store(&files).await;
        damage(&files, &digest);
        assert!(!Files::new(folder.path()).is_intact(&digest, SIZE).await);

        tokio::time::advance(SCRUB_INTERVAL).await;
        files.scrub(&digest).await.unwrap();
        assert!(!files.is_present(&digest, SIZE).await);
    }
}
