//! Reads a backup file shard by shard, and checks its structure and checksums.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, BufReader, Cursor, Read},
    path::Path,
};

use anyhow::{Result, bail, ensure};
use umbel_core::ids::ShardId;
use umbel_services::backup::{
    WrappedKey,
    encryption::Decryptor,
    format::{Checksum, End, FileHeader, Frame, Manifest, Omission, Reader, ShardEnd},
};

type Frames<R> = Reader<Decryptor<R>>;

pub(super) struct Archive<R = Box<dyn Read + Send>> {
    frames: Frames<R>,
    pub(super) is_encrypted: bool,
    pub(super) manifest: Manifest,
    /// The catalog's encryption key. It precedes the first shard.
    pub(super) key: Option<WrappedKey>,
    /// The shards read so far, without the catalog.
    shards_read: u16,
    /// The frame that was read ahead, once the shards have ended.
    next_frame: Option<Frame>,
    history_files: u64,
    media_files: u64,
    firmware_files: u64,
    /// The origin and the path of each damaged history file.
    pub(super) damaged_files: Vec<(u64, String)>,
    pub(super) omitted_shards: Vec<u16>,
    pub(super) omitted_files: Vec<Omission>,
    /// The nodes that owned a shard.
    pub(super) shard_owners: BTreeSet<u64>,
}

impl Archive {
    /// The path `-` is standard input.
    pub(super) fn open(path: &Path, passphrase: Option<&str>) -> Result<Self> {
        if path == Path::new("-") {
            return Self::new(Box::new(io::stdin()), passphrase);
        }
        Self::new(Box::new(BufReader::new(File::open(path)?)), passphrase)
    }
}

impl<R: Read> Archive<R> {
    pub(super) fn new(input: R, passphrase: Option<&str>) -> Result<Self> {
        let input = Decryptor::open(input, passphrase)?;
        let is_encrypted = input.is_encrypted();
        let mut frames = Reader::open(input)?;
        let Frame::Manifest(manifest) = frames.next()? else {
            bail!("there is no manifest");
        };

        Ok(Self {
            frames,
            is_encrypted,
            manifest,
            key: None,
            shards_read: 0,
            next_frame: None,
            history_files: 0,
            media_files: 0,
            firmware_files: 0,
            damaged_files: Vec::new(),
            omitted_shards: Vec::new(),
            omitted_files: Vec::new(),
            shard_owners: BTreeSet::new(),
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
                    let is_catalog = shard == ShardId::META && self.shards_read == expected;
                    ensure!(
                        is_catalog || header.shard == self.shards_read,
                        "shard {shard} is out of order"
                    );
                    self.shard_owners.insert(header.node);

                    let mut snapshot = Snapshot::new(&mut self.frames);
                    let outcome = read(shard, &mut snapshot);
                    if snapshot.finish()? {
                        self.shards_read += u16::from(!is_catalog);
                        return outcome.map(Some);
                    }
                },
                Frame::Key(key) if self.shards_read == 0 => self.key = Some(key),
                Frame::Omitted(Omission::Shard(shard)) => {
                    ensure!(shard == self.shards_read, "shard {shard} is out of order");
                    self.omitted_shards.push(shard);
                    self.shards_read += 1;
                },
                frame @ (Frame::File(_) | Frame::Omitted(_) | Frame::End(_)) => {
                    let actual = self.shards_read;
                    ensure!(actual == expected, "it has {actual} of {expected} shards");
                    self.next_frame = Some(frame);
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
        loop {
            while let Some(Frame::Omitted(omission)) = &self.next_frame {
                if self.omitted_files.last() != Some(omission) {
                    self.omitted_files.push(omission.clone());
                }
                self.next_frame = Some(self.frames.next()?);
            }
            let Some(Frame::File(header)) = &self.next_frame else {
                break;
            };

            let mut contents = Snapshot::new(&mut self.frames);
            let outcome = read(header, &mut contents);
            let is_complete = contents.finish()?;
            finish(outcome?, is_complete)?;

            match header {
                FileHeader::History { .. } => self.history_files += u64::from(is_complete),
                FileHeader::Media(_) => self.media_files += u64::from(is_complete),
                FileHeader::Firmware(_) => self.firmware_files += u64::from(is_complete),
                FileHeader::Damaged { origin, path } => {
                    self.damaged_files.push((*origin, path.clone()));
                },
            }
            self.next_frame = Some(self.frames.next()?);
        }

        let end = Frame::End(End {
            shards: self.shards_read,
        });
        ensure!(self.next_frame == Some(end), "a frame is out of place");
        ensure!(self.frames.is_at_end()?, "bytes follow the end");
        Ok(())
    }

    /// Checks the rest of the backup after the last shard.
    pub(super) fn check_files(&mut self) -> Result<()> {
        self.read_files(|_, _| Ok(()), |(), _| Ok(()))
    }

    /// Describes the number of included shards. Valid after the last shard.
    pub(super) fn describe_shards(&self) -> String {
        describe_shard_count(usize::from(self.manifest.shards), self.omitted_shards.len())
    }

    /// Describes the files that were read and the data that is missing, as further lines of a summary.
    pub(super) fn describe_contents(&self) -> String {
        let extras = self.manifest.extras;
        let mut lines = vec![String::new()];
        for (kind, is_included, count) in [
            ("History", extras.history, self.history_files),
            ("Media", extras.media, self.media_files),
            ("Firmware", extras.firmware, self.firmware_files),
        ] {
            lines.extend(is_included.then(|| format!("{kind} files: {count}")));
        }

        if !self.omitted_shards.is_empty() {
            lines.push(format!(
                "NOT INCLUDED: the unavailable shards {:?}",
                self.omitted_shards
            ));
        }
        for (origin, path) in &self.damaged_files {
            lines.push(format!(
                "NOT INCLUDED: the damaged history file {path} of node {origin}"
            ));
        }
        lines.extend(self.omitted_files.iter().map(|omission| match omission {
            Omission::Shard(shard) => format!("NOT INCLUDED: shard {shard}"),
            Omission::Files(node) => format!("NOT INCLUDED: some or all files of node {node}"),
            Omission::Firmware(name) => format!("NOT INCLUDED: the file of the artifact {name}"),
        }));
        lines.join("\n")
    }
}

fn describe_shard_count(total: usize, omitted: usize) -> String {
    if omitted == 0 {
        format!("{total} shards")
    } else {
        format!("{} of {total} shards", total.saturating_sub(omitted))
    }
}

/// The parts of one shard or file as a stream. The stream also ends at an error, which [`Self::finish`] returns.
struct Snapshot<'a, R> {
    frames: &'a mut Frames<R>,
    part: Cursor<Vec<u8>>,
    checksum: Checksum,
    /// Set at the end: `true` if the snapshot is complete, `false` if it was abandoned.
    completion: Option<Result<bool>>,
}

impl<'a, R: Read> Snapshot<'a, R> {
    fn new(frames: &'a mut Frames<R>) -> Self {
        Self {
            frames,
            part: Cursor::default(),
            checksum: Checksum::default(),
            completion: None,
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
            | Frame::Omitted(_)
            | Frame::End(_) => {
                bail!("a shard or file is truncated")
            },
        }
    }

    /// Skips the unread parts, and returns whether the snapshot is complete.
    fn finish(mut self) -> Result<bool> {
        loop {
            match self.completion {
                Some(completion) => return completion,
                None => self.completion = self.advance().transpose(),
            }
        }
    }
}

impl<R: Read> Read for Snapshot<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.part.read(buffer)?;
            if count > 0 || buffer.is_empty() || self.completion.is_some() {
                return Ok(count);
            }
            self.completion = self.advance().transpose();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::describe_shard_count;

    #[test]
    fn a_partial_backup_counts_only_its_included_shards() {
        assert_eq!(describe_shard_count(8, 0), "8 shards");
        assert_eq!(describe_shard_count(8, 3), "5 of 8 shards");
    }
}
