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
    format::{Checksum, End, FileHeader, Frame, Manifest, Reader, ShardEnd},
};

type Frames = Reader<BufReader<File>>;

pub(super) struct Archive {
    frames: Frames,
    pub(super) manifest: Manifest,
    /// The catalog's encryption key. It precedes the first shard.
    pub(super) key: Option<WrappedKey>,
    /// The shards read so far, without the catalog.
    shards: u16,
    /// The frame that was read ahead, once the shards have ended.
    next: Option<Frame>,
    history_files: u64,
    media_files: u64,
    damaged: Vec<String>,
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
            next: None,
            history_files: 0,
            media_files: 0,
            damaged: Vec::new(),
        })
    }

    /// Calls `read` with the next shard's snapshot. Returns `None` after the last shard.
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
                frame @ (Frame::File(_) | Frame::End(_)) => {
                    let found = self.shards;
                    ensure!(found == expected, "it has {found} of {expected} shards");
                    self.next = Some(frame);
                    return Ok(None);
                },
                Frame::Manifest(_)
                | Frame::Key(_)
                | Frame::Part(_)
                | Frame::ShardEnd(_)
                | Frame::FileEnd(_)
                | Frame::Abandoned => bail!("a frame is out of place"),
            }
        }
    }

    /// Calls `read` with each file after the last shard, and checks the end of the backup. `finish`
    /// gets each result of `read`, with `false` if that file was deleted while it was backed up.
    pub(super) fn read_files<T>(
        &mut self,
        mut read: impl FnMut(&FileHeader, &mut dyn Read) -> Result<T>,
        mut finish: impl FnMut(T, bool) -> Result<()>,
    ) -> Result<()> {
        while let Some(Frame::File(header)) = &self.next {
            let mut contents = Snapshot::new(&mut self.frames);
            let outcome = read(header, &mut contents);
            let is_complete = contents.finish()?;
            finish(outcome?, is_complete)?;
            match header {
                FileHeader::History { .. } => self.history_files += u64::from(is_complete),
                FileHeader::Media(_) => self.media_files += u64::from(is_complete),
                FileHeader::Damaged { origin, path } => {
                    self.damaged.push(format!("{path} of node {origin}"));
                },
            }
            self.next = Some(self.frames.next()?);
        }
        let end = Frame::End(End {
            shards: self.shards,
        });
        ensure!(self.next == Some(end), "a frame is out of place");
        ensure!(self.frames.is_at_end()?, "bytes follow the end");
        Ok(())
    }

    /// Checks the rest of the backup after the last shard.
    pub(super) fn check_files(&mut self) -> Result<()> {
        self.read_files(|_, _| Ok(()), |(), _| Ok(()))
    }

    /// Describes the files that were read, as further lines of a summary.
    pub(super) fn describe_files(&self) -> String {
        let Self {
            manifest,
            history_files,
            media_files,
            damaged,
            ..
        } = self;
        let history = manifest
            .extras
            .history
            .then(|| format!("\nHistory files: {history_files}"));
        let media = manifest
            .extras
            .media
            .then(|| format!("\nMedia files: {media_files}"));
        let damaged = damaged
            .iter()
            .map(|file| format!("\nNOT INCLUDED: the damaged history file {file}"));
        history.into_iter().chain(media).chain(damaged).collect()
    }
}

/// The parts of one shard or file as a stream. The stream also ends at an error, which [`Self::finish`] returns.
struct Snapshot<'a> {
    frames: &'a mut Frames,
    part: Cursor<Vec<u8>>,
    checksum: Checksum,
    /// Set at the end: `true` if the snapshot is complete, `false` if it was abandoned.
    end: Option<Result<bool>>,
}

impl<'a> Snapshot<'a> {
    fn new(frames: &'a mut Frames) -> Self {
        Self {
            frames,
            part: Cursor::default(),
            checksum: Checksum::default(),
            end: None,
        }
    }

    /// Reads one frame. Returns whether the snapshot is complete if that frame ends it.
    fn advance(&mut self) -> Result<Option<bool>> {
        match self.frames.next()? {
            Frame::Part(part) => {
                self.checksum.update(&part);
                self.part = Cursor::new(part);
                Ok(None)
            },
            Frame::Abandoned => Ok(Some(false)),
            Frame::ShardEnd(ShardEnd { bytes, crc32, .. })
            | Frame::FileEnd(Checksum { bytes, crc32 }) => {
                ensure!(
                    self.checksum == Checksum { bytes, crc32 },
                    "the checksum of a shard or file does not match"
                );
                Ok(Some(true))
            },
            Frame::Manifest(_)
            | Frame::Key(_)
            | Frame::Shard(_)
            | Frame::File(_)
            | Frame::End(_) => {
                bail!("a shard or file is truncated")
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
