//! Reads a backup file shard by shard, and checks its structure and checksums.

use std::{
    fs::File,
    io::{self, BufReader, Cursor, Read},
    path::Path,
};

use anyhow::{Result, bail, ensure};
use umbel_core::ids::ShardId;
use umbel_services::backup::{
    WrappedKey,
    format::{Frame, Manifest, Reader},
};

type Frames = Reader<BufReader<File>>;

pub(super) struct Archive {
    frames: Frames,
    pub(super) manifest: Manifest,
    /// The catalog's encryption key. It precedes the first shard.
    pub(super) key: Option<WrappedKey>,
    /// The shards read so far, without the catalog.
    shards: u16,
}

impl Archive {
    pub(super) fn open(path: &Path) -> Result<Self> {
        let mut frames = Reader::open(BufReader::new(File::open(path)?))?;
        let Frame::Manifest(manifest) = frames.next()? else {
            bail!("there is no manifest");
        };
        Ok(Self {
            frames,
            manifest,
            key: None,
            shards: 0,
        })
    }

    /// Calls `read` with the next shard's snapshot. Returns `None` at the end of a complete backup.
    ///
    /// If the shard's owner changed during the backup, `read` is called again and its first result is discarded.
    pub(super) fn next_shard<T>(
        &mut self,
        mut read: impl FnMut(ShardId, &mut dyn Read) -> Result<T>,
    ) -> Result<Option<T>> {
        let expected = self.manifest.shards;
        loop {
            match self.frames.next()? {
                Frame::Shard(header) => {
                    let shard = ShardId(header.shard);
                    // The catalog, if present, follows all shards.
                    let is_catalog = shard == ShardId::META && self.shards == expected;
                    ensure!(
                        is_catalog || header.shard == self.shards,
                        "shard {shard} is out of order"
                    );
                    let mut snapshot = Snapshot::new(&mut self.frames);
                    let outcome = read(shard, &mut snapshot);
                    if snapshot.finish()? {
                        self.shards += u16::from(!is_catalog);
                        return outcome.map(Some);
                    }
                },
                Frame::Key(key) if self.shards == 0 => self.key = Some(key),
                Frame::End(end) => {
                    let found = self.shards;
                    ensure!(
                        end.shards == found && found == expected,
                        "it has {found} of {expected} shards"
                    );
                    ensure!(self.frames.is_at_end()?, "bytes follow the end");
                    return Ok(None);
                },
                Frame::Manifest(_)
                | Frame::Key(_)
                | Frame::Part(_)
                | Frame::ShardEnd(_)
                | Frame::Abandoned => bail!("a frame is out of place"),
            }
        }
    }
}

/// The parts of one shard as a stream. The stream also ends at an error, which [`Self::finish`] returns.
struct Snapshot<'a> {
    frames: &'a mut Frames,
    part: Cursor<Vec<u8>>,
    bytes: u64,
    crc: crc32fast::Hasher,
    /// Set at the end: `true` if the snapshot is complete, `false` if it was abandoned.
    end: Option<Result<bool>>,
}

impl<'a> Snapshot<'a> {
    fn new(frames: &'a mut Frames) -> Self {
        Self {
            frames,
            part: Cursor::default(),
            bytes: 0,
            crc: crc32fast::Hasher::new(),
            end: None,
        }
    }

    /// Reads one frame. Returns whether the snapshot is complete if that frame ends it.
    fn advance(&mut self) -> Result<Option<bool>> {
        match self.frames.next()? {
            Frame::Part(part) => {
                self.crc.update(&part);
                self.bytes += part.len() as u64;
                self.part = Cursor::new(part);
                Ok(None)
            },
            Frame::Abandoned => Ok(Some(false)),
            Frame::ShardEnd(end) => {
                ensure!(
                    self.bytes == end.bytes && self.crc.clone().finalize() == end.crc32,
                    "the checksum of a shard does not match"
                );
                Ok(Some(true))
            },
            Frame::Manifest(_) | Frame::Key(_) | Frame::Shard(_) | Frame::End(_) => {
                bail!("a shard is truncated")
            },
        }
    }

    /// Skips the unread parts, and returns whether the snapshot is complete.
    fn finish(mut self) -> Result<bool> {
        loop {
            match self.end {
                Some(end) => return end,
                None => self.end = self.advance().transpose(),
            }
        }
    }
}

impl Read for Snapshot<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.part.read(buffer)?;
            if count > 0 || buffer.is_empty() || self.end.is_some() {
                return Ok(count);
            }
            self.end = self.advance().transpose();
        }
    }
}
