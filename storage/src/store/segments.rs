//! Append-only files for the record rows of a shard's [change log](crate::change_log). sled would
//! write each of these rows several times.
//!
//! The files form one sequence of bytes, which is divided into blocks. No frame crosses a block, so
//! a reader finds a row by bisection and needs no index. A frame is the offset of the previous row
//! (u64, big endian), its own offset (u64), the length of the rest (u16), and the checksummed value.
//! The checksum covers the frame's position, so a reader detects a corrupt, moved or missing row.
//!
//! The files do not say which rows exist: the [`Extent`] in the shard's progress record does.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read as _, Seek as _, SeekFrom},
    ops::{ControlFlow, Range},
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use umbel_core::ids::ShardId;

use super::{
    rows::{Row, RowError, row_key},
    snapshots::dir_bytes,
};
use crate::{change_log, codec, digest, permissions, state::Digest, table::Table};

pub(super) const DIR: &str = "changes";
const BLOCK_BYTES: u64 = 32 << 10;
pub(super) const SEGMENT_BYTES: u64 = 32 * BLOCK_BYTES;
const HEADER_BYTES: usize = 18;
const EXTENSION: &str = "segment";

/// A place between two rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Cursor {
    /// Bytes from the start of the first file that the shard ever had.
    pub(super) position: u64,
    /// The offset in the key of the previous row. Before the first row, any lower offset than its own.
    pub(super) offset: u64,
}

/// A range of rows, and their digest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Extent {
    pub(super) start: Cursor,
    pub(super) end: Cursor,
    pub(super) digest: Digest,
}

/// The files of one shard.
#[derive(Debug)]
pub(super) struct Segments {
    dir: PathBuf,
    pub(super) shard: ShardId,
}

impl Segments {
    pub(super) fn new(state_dir: &Path, shard: ShardId) -> Self {
        Self {
            dir: state_dir.join(format!("{DIR}/shard-{:05}", shard.0)),
            shard,
        }
    }

    /// The prefix of the whole keys of all record rows.
    pub(super) fn key_prefix(&self) -> Vec<u8> {
        row_key(self.shard, Table::Change as u8, change_log::PREFIX)
    }

    pub(super) fn row_key(&self, offset: u64) -> Vec<u8> {
        row_key(self.shard, Table::Change as u8, &change_log::key(offset))
    }

    fn path(&self, position: u64) -> PathBuf {
        let number = position / SEGMENT_BYTES;
        self.dir.join(format!("{number:010}.{EXTENSION}"))
    }

    /// Returns fewer bytes if the file is short or missing.
    fn read_at(&self, position: u64, length: u64) -> io::Result<Vec<u8>> {
        let mut file = match File::open(self.path(position)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            file => file?,
        };
        let mut bytes = Vec::with_capacity(usize::try_from(length).unwrap_or_default());
        file.seek(SeekFrom::Start(position % SEGMENT_BYTES))?;
        file.take(length).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// The bytes must not cross the end of a file.
    fn write_at(&self, position: u64, bytes: &[u8]) -> io::Result<()> {
        let mut options = OpenOptions::new();
        options.write(true).create(true);
        options.mode(permissions::FILE_MODE);
        let file = options.open(self.path(position)).or_else(|_no_dir| {
            permissions::create_private_dir(&self.dir)?;
            options.open(self.path(position))
        })?;
        file.write_all_at(bytes, position % SEGMENT_BYTES)
    }

    /// The bytes that a frame's checksum covers in addition to the value.
    fn checksum_key(&self, position: u64, previous_offset: u64, offset: u64) -> [u8; 32] {
        let numbers = [u64::from(self.shard.0), position, previous_offset, offset];
        let mut key = [0; 32];
        key.copy_from_slice(numbers.map(u64::to_be_bytes).as_flattened());
        key
    }

    /// Calls `visit` with the offset and the value of each row after `cursor`. Moves `cursor` past
    /// each row for which `visit` continues, also if a later row is damaged.
    pub(super) fn read(
        &self,
        cursor: &mut Cursor,
        end: Cursor,
        mut visit: impl FnMut(u64, &[u8]) -> ControlFlow<()>,
    ) -> Result<(), RowError> {
        let damage = |position: u64, detail: &dyn std::fmt::Display| {
            let path = self.path(position);
            RowError::Record(format!("change log file {}: {detail}", path.display()))
        };

        let mut position = cursor.position;
        while position < end.position {
            let block_end = (position + 1).next_multiple_of(BLOCK_BYTES);
            let block = self.read_at(position, block_end.min(end.position) - position)?;
            let mut rest = block.as_slice();
            while let Some((header, body)) = Header::split(rest) {
                let (body, after_frame) = body.split_at(header.length.min(body.len()));
                let key = self.checksum_key(position, cursor.offset, header.offset);
                let value = codec::verify_checksum(&key, body);
                let value = value.map_err(|error| damage(position, &error))?;
                if visit(header.offset, value).is_break() {
                    return Ok(());
                }

                rest = after_frame;
                position += (HEADER_BYTES + body.len()) as u64;
                *cursor = Cursor {
                    position,
                    offset: header.offset,
                };
            }
            position = block_end;
        }

        if *cursor != end {
            return Err(damage(cursor.position, &"rows are missing"));
        }
        Ok(())
    }

    /// Returns a cursor shortly before the first row whose offset is at least `offset`.
    pub(super) fn seek(&self, extent: &Extent, offset: u64) -> Result<Cursor, RowError> {
        if offset > extent.end.offset {
            return Ok(extent.end);
        }

        let mut cursor = extent.start;
        let mut blocks =
            extent.start.position / BLOCK_BYTES + 1..extent.end.position.div_ceil(BLOCK_BYTES);
        while !blocks.is_empty() {
            let middle = blocks.start.midpoint(blocks.end);
            let position = middle * BLOCK_BYTES;
            // The read that follows verifies this header.
            match Header::split(&self.read_at(position, HEADER_BYTES as u64)?) {
                Some((header, _)) if header.previous_offset < offset => {
                    cursor = Cursor {
                        position,
                        offset: header.previous_offset,
                    };
                    blocks.start = middle + 1;
                },
                Some(_) | None => blocks.end = middle,
            }
        }
        Ok(cursor)
    }

    /// Removes up to `limit` rows from the start of `extent`, and returns them. Changes no file.
    pub(super) fn take(&self, extent: &mut Extent, limit: usize) -> Result<Vec<Row>, RowError> {
        let mut rows = Vec::new();
        if limit == 0 {
            return Ok(rows);
        }

        self.read(&mut extent.start, extent.end, |offset, value| {
            if rows.len() == limit {
                return ControlFlow::Break(());
            }
            extent.digest = extent.digest.minus(hash(offset, value));
            rows.push((self.row_key(offset), value.to_vec()));
            ControlFlow::Continue(())
        })?;
        Ok(rows)
    }

    /// Returns the part of `extent` before the first row that cannot be read.
    pub(super) fn readable_part(&self, extent: &Extent) -> Result<Extent, RowError> {
        let mut part = Extent {
            start: extent.start,
            end: extent.start,
            digest: Digest::default(),
        };
        let outcome = self.read(&mut part.end, extent.end, |offset, value| {
            part.digest = part.digest.plus(hash(offset, value));
            ControlFlow::Continue(())
        });
        match outcome {
            Ok(()) | Err(RowError::Record(_)) => Ok(part),
            Err(error) => Err(error),
        }
    }

    /// Returns whether the files have the end of `extent`. A power cut leaves a file short, or its
    /// last page with zeros. Reads only one block.
    pub(super) fn has_end(&self, extent: &Extent) -> bool {
        let is_long_enough = |start: u64| {
            let length = (extent.end.position - start).min(SEGMENT_BYTES);
            fs::metadata(self.path(start)).is_ok_and(|file| file.len() >= length)
        };
        let read_last_row = || {
            let mut cursor = self.seek(extent, extent.end.offset)?;
            self.read(&mut cursor, extent.end, |_, _| ControlFlow::Continue(()))
        };
        segment_starts(extent.start.position..extent.end.position).all(is_long_enough)
            && read_last_row().is_ok()
    }

    pub(super) fn sync(&self, positions: Range<u64>) -> io::Result<()> {
        if positions.is_empty() {
            return Ok(());
        }
        for start in segment_starts(positions) {
            File::open(self.path(start))?.sync_data()?;
        }
        self.sync_dirs()
    }

    /// Syncs the directories of the shard, of all change logs, and of the state.
    fn sync_dirs(&self) -> io::Result<()> {
        let mut dirs = self.dir.ancestors().take(3);
        dirs.try_for_each(|dir| File::open(dir)?.sync_all())
    }

    /// Lists the position of each file's first byte.
    fn list(&self) -> io::Result<Vec<u64>> {
        let files = match fs::read_dir(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            files => files?,
        };
        let mut starts = Vec::new();
        for file in files {
            let path = file?.path();
            let number = path
                .file_stem()
                .and_then(|stem| stem.to_str()?.parse().ok());
            starts.extend(number.and_then(|number: u64| number.checked_mul(SEGMENT_BYTES)));
        }
        Ok(starts)
    }

    /// Durably removes the bytes from `position` on.
    pub(super) fn truncate(&self, position: u64) -> io::Result<()> {
        let mut has_removed_files = false;
        for start in self.list()? {
            let path = self.path(start);
            if start >= position {
                fs::remove_file(path)?;
                has_removed_files = true;
            } else if fs::metadata(&path)?.len() > position - start {
                let file = OpenOptions::new().write(true).open(path)?;
                file.set_len(position - start)?;
            }
        }
        if has_removed_files {
            self.sync_dirs()?;
        }
        Ok(())
    }

    /// Returns whether a file ends at or before `position`.
    pub(super) fn has_file_before(&self, position: u64) -> bool {
        let previous = position.checked_sub(SEGMENT_BYTES);
        previous.is_some_and(|previous| self.path(previous).exists())
    }

    /// Deletes the files that end at or before `position`.
    pub(super) fn remove_before(&self, position: u64) -> io::Result<()> {
        for start in self.list()? {
            if start + SEGMENT_BYTES <= position {
                fs::remove_file(self.path(start))?;
            }
        }
        Ok(())
    }

    /// Durably removes every byte before `position`.
    pub(super) fn erase_before(&self, position: u64) -> io::Result<()> {
        self.remove_before(position)?;
        let length = position % SEGMENT_BYTES;
        let zeros = vec![0; usize::try_from(length).unwrap_or_default()];
        self.write_at(position - length, &zeros)?;
        self.sync(position..position + 1)
    }

    pub(super) fn size_bytes(&self) -> u64 {
        dir_bytes(&self.dir)
    }
}

/// Adds rows after the end of an extent.
pub(super) struct Appender<'a> {
    segments: &'a Segments,
    extent: Extent,
    /// The bytes before the end of the extent that are not written yet. They belong to one file.
    pending: Vec<u8>,
}

impl<'a> Appender<'a> {
    pub(super) fn new(segments: &'a Segments, extent: Extent) -> Self {
        Self {
            segments,
            extent,
            pending: Vec::new(),
        }
    }

    /// Like [`Self::push`], but an empty extent starts right before this row. A refill then knows
    /// that the earlier rows in the Raft log were never stored here.
    pub(super) fn append(&mut self, offset: u64, value: &[u8]) -> io::Result<bool> {
        let Extent { start, end, .. } = &mut self.extent;
        if start == end && offset > end.offset {
            end.offset = offset - 1;
            *start = *end;
        }
        self.push(offset, value)
    }

    /// Returns `false` without a change if the row is too large, or does not follow the last one.
    pub(super) fn push(&mut self, offset: u64, value: &[u8]) -> io::Result<bool> {
        let previous_offset = self.extent.end.offset;
        if offset <= previous_offset || value.len() > change_log::ROW_BYTES_MAX {
            return Ok(false);
        }

        let length = codec::CHECKSUM_HEADER_BYTES + value.len();
        let frame_bytes = (HEADER_BYTES + length) as u64;
        let mut position = self.extent.end.position;
        let block_end = position.next_multiple_of(BLOCK_BYTES);
        if position + frame_bytes > block_end {
            self.pending.extend((position..block_end).map(|_| 0));
            position = block_end;
            self.extent.end.position = position;
        }
        if position.is_multiple_of(SEGMENT_BYTES) {
            self.write_pending()?;
        }

        let key = self
            .segments
            .checksum_key(position, previous_offset, offset);
        let length = u16::try_from(length).map_err(io::Error::other)?;
        self.pending.extend(previous_offset.to_be_bytes());
        self.pending.extend(offset.to_be_bytes());
        self.pending.extend(length.to_be_bytes());
        self.pending.extend(codec::add_checksum(&key, value));

        self.extent.end = Cursor {
            position: position + frame_bytes,
            offset,
        };
        self.extent.digest = self.extent.digest.plus(hash(offset, value));
        Ok(true)
    }

    fn write_pending(&mut self) -> io::Result<()> {
        if !self.pending.is_empty() {
            let position = self.extent.end.position - self.pending.len() as u64;
            self.segments.write_at(position, &self.pending)?;
            self.pending.clear();
        }
        Ok(())
    }

    /// Returns the extent with the new rows. Does not sync.
    pub(super) fn finish(mut self) -> io::Result<Extent> {
        self.write_pending()?;
        Ok(self.extent)
    }
}

struct Header {
    previous_offset: u64,
    offset: u64,
    length: usize,
}

impl Header {
    /// Returns `None` at the padding of a block.
    fn split(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (previous_offset, bytes) = bytes.split_first_chunk()?;
        let (offset, bytes) = bytes.split_first_chunk()?;
        let (length, bytes) = bytes.split_first_chunk()?;
        let header = Self {
            previous_offset: u64::from_be_bytes(*previous_offset),
            offset: u64::from_be_bytes(*offset),
            length: u16::from_be_bytes(*length).into(),
        };
        (header.length > 0).then_some((header, bytes))
    }
}

/// Lists the first position of each file that has one of these positions.
fn segment_starts(positions: Range<u64>) -> impl Iterator<Item = u64> {
    let numbers = positions.start / SEGMENT_BYTES..positions.end.div_ceil(SEGMENT_BYTES);
    numbers.map(|number| number * SEGMENT_BYTES)
}

fn hash(offset: u64, value: &[u8]) -> u128 {
    digest::hash_row(Table::Change as u8, &change_log::key(offset), value)
}
