//! Snapshot format: all rows of a shard at one index, with checksums.
//!
//! Layout (little endian): magic `UMBS`, format byte, header frame, row frames, end frame. A frame
//! is a length (u32), a CRC32 (u32) and the payload. The end frame holds the row count and digest,
//! so that truncation at a frame boundary is detected. No bytes may follow it.

use std::{
    fs::File,
    io::{self, BufReader, Read},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use umbel_core::ids::ShardId;

use crate::{
    codec::{self, RECORD_BYTES_MAX},
    digest,
    state::{AppliedMark, Digest, StateError},
    table::Table,
};

const MAGIC: &[u8; 4] = b"UMBS";
const FORMAT: u8 = 1;

/// A durable copy of a shard's rows at one index.
#[derive(Clone, Debug)]
pub struct Snapshot {
    pub shard: ShardId,
    pub mark: AppliedMark,
    body: Body,
}

#[derive(Clone, Debug)]
enum Body {
    File(PathBuf),
    Memory(Bytes),
}

impl Snapshot {
    pub(crate) fn in_file(shard: ShardId, mark: AppliedMark, path: PathBuf) -> Self {
        Self {
            shard,
            mark,
            body: Body::File(path),
        }
    }

    pub(crate) fn in_memory(shard: ShardId, mark: AppliedMark, bytes: Bytes) -> Self {
        Self {
            shard,
            mark,
            body: Body::Memory(bytes),
        }
    }

    /// A reader of the snapshot's bytes, to be sent elsewhere.
    pub fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        match &self.body {
            Body::File(path) => Ok(Box::new(BufReader::new(File::open(path)?))),
            Body::Memory(bytes) => Ok(Box::new(io::Cursor::new(bytes.clone()))),
        }
    }

    /// Opens the snapshot for random access. The handle stays valid when a newer snapshot replaces
    /// this one.
    pub fn source(&self) -> io::Result<Source> {
        let (bytes, length) = match &self.body {
            Body::File(path) => {
                let file = File::open(path)?;
                let length = file.metadata()?.len();
                (SourceBytes::File(file), length)
            },
            Body::Memory(bytes) => (SourceBytes::Memory(bytes.clone()), bytes.len() as u64),
        };
        Ok(Source {
            shard: self.shard,
            bytes,
            length,
        })
    }

    pub(crate) fn path(&self) -> Option<&Path> {
        match &self.body {
            Body::File(path) => Some(path),
            Body::Memory(_) => None,
        }
    }

    /// All bytes at once.
    pub fn bytes(&self) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.open()?.read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}

/// An open snapshot with random access.
#[derive(Debug)]
pub struct Source {
    shard: ShardId,
    bytes: SourceBytes,
    length: u64,
}

#[derive(Debug)]
enum SourceBytes {
    File(File),
    Memory(Bytes),
}

impl Source {
    /// Size in bytes.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Reads the applied position from the header. It differs from that of the [`Snapshot`] if the
    /// file was replaced in between.
    pub fn mark(&self) -> Result<AppliedMark, StateError> {
        read_mark(&mut BufReader::new(SourceCursor(self, 0)), self.shard)
    }

    /// Reads `bytes_max` bytes at `offset`, or fewer at the end of the snapshot.
    pub fn read_at(&self, offset: u64, bytes_max: usize) -> io::Result<Vec<u8>> {
        let remaining = usize::try_from(self.length.saturating_sub(offset)).unwrap_or(usize::MAX);
        let mut bytes = vec![0; bytes_max.min(remaining)];
        match &self.bytes {
            SourceBytes::File(file) => file.read_exact_at(&mut bytes, offset)?,
            SourceBytes::Memory(content) => {
                let from = usize::try_from(offset).unwrap_or(usize::MAX);
                let slice = content.get(from..).unwrap_or_default();
                let slice = slice.get(..bytes.len()).unwrap_or_default();
                bytes.copy_from_slice(slice);
            },
        }
        Ok(bytes)
    }
}

/// A `Read` adapter that tracks an offset into the source.
struct SourceCursor<'a>(&'a Source, u64);

impl Read for SourceCursor<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.0.read_at(self.1, buffer.len())?;
        self.1 += bytes.len() as u64;
        if let Some(buffer) = buffer.get_mut(..bytes.len()) {
            buffer.copy_from_slice(&bytes);
        }
        Ok(bytes.len())
    }
}

#[derive(Serialize, Deserialize)]
struct Header {
    shard: ShardId,
    index: u64,
    digest: u128,
    meta: Vec<u8>,
}

/// Payload of a frame after the header.
#[derive(Serialize, Deserialize)]
enum Frame<'a> {
    Row {
        table: u8,
        key: &'a [u8],
        value: &'a [u8],
    },
    End {
        rows: u64,
        digest: u128,
    },
}

/// Writes one snapshot: the header at once, then rows, then [`Writer::finish`].
pub(crate) struct Writer<W> {
    out: W,
    row_count: u64,
    digest: Digest,
}

impl<W: io::Write> Writer<W> {
    pub(crate) fn begin(mut out: W, shard: ShardId, mark: &AppliedMark) -> io::Result<Self> {
        out.write_all(MAGIC)?;
        out.write_all(&[FORMAT])?;

        let header = Header {
            shard,
            index: mark.index,
            digest: mark.digest.0,
            meta: mark.meta.clone(),
        };
        let mut writer = Self {
            out,
            row_count: 0,
            digest: Digest::default(),
        };
        writer.write_frame(&header)?;
        Ok(writer)
    }

    pub(crate) fn write_row(&mut self, table: u8, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.row_count += 1;
        self.digest = self.digest.plus(digest::hash_row(table, key, value));
        self.write_frame(&Frame::Row { table, key, value })
    }

    pub(crate) fn finish(mut self) -> io::Result<(W, Digest)> {
        let digest = self.digest;
        self.write_frame(&Frame::End {
            rows: self.row_count,
            digest: digest.0,
        })?;
        self.out.flush()?;
        Ok((self.out, digest))
    }

    fn write_frame<T: Serialize>(&mut self, content: &T) -> io::Result<()> {
        let bytes = codec::encode(FORMAT, content).map_err(io::Error::other)?;
        let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        self.out.write_all(&length.to_le_bytes())?;
        self.out.write_all(&crc32fast::hash(&bytes).to_le_bytes())?;
        self.out.write_all(&bytes)
    }
}

/// Reads and verifies a snapshot, passing each row to `visit`. The rows are valid only if this
/// returns `Ok`.
pub(crate) fn read(
    input: &mut dyn Read,
    shard: ShardId,
    mut visit: impl FnMut(u8, &[u8], &[u8]) -> Result<(), StateError>,
) -> Result<AppliedMark, StateError> {
    let invalid = |detail: String| StateError::Snapshot { shard, detail };
    let mark = read_mark(input, shard)?;

    let mut row_count = 0u64;
    let mut computed_digest = Digest::default();
    loop {
        let bytes = read_frame(input).map_err(invalid)?;
        let (format, body) =
            codec::split_format(&bytes).map_err(|error| invalid(error.to_string()))?;
        if format != FORMAT {
            return Err(invalid(format!("unknown frame format {format}")));
        }
        match codec::decode_borrowed::<Frame<'_>>(body)
            .map_err(|error| invalid(error.to_string()))?
        {
            Frame::Row { table, key, value } => {
                row_count += 1;
                computed_digest = computed_digest.plus(digest::hash_row(table, key, value));
                visit(table, key, value)?;
            },
            Frame::End { rows, digest } => {
                if (rows, digest) != (row_count, computed_digest.0) || digest != mark.digest.0 {
                    return Err(invalid("rows do not match the digest".to_owned()));
                }
                break;
            },
        }
    }

    match input.read(&mut [0]) {
        Ok(0) => Ok(mark),
        Ok(_) => Err(invalid("bytes follow the end".to_owned())),
        Err(error) => Err(invalid(error.to_string())),
    }
}

/// Reads and verifies a standalone snapshot, such as one from a backup, passing each row to
/// `visit`. The rows are valid only if this returns `Ok`.
pub fn read_rows(
    input: &mut dyn Read,
    shard: ShardId,
    mut visit: impl FnMut(Table, &[u8], &[u8]) -> Result<(), StateError>,
) -> Result<AppliedMark, StateError> {
    read(input, shard, |number, key, value| {
        let table = Table::from_number(number).ok_or_else(|| StateError::Snapshot {
            shard,
            detail: format!("there is no table {number} in this release"),
        })?;
        visit(table, key, value)
    })
}

/// Builds a snapshot that contains only `tables`. Reads `source` twice.
pub fn extract_tables(source: &Snapshot, tables: &[Table]) -> Result<Vec<u8>, StateError> {
    let shard = source.shard;
    let io_error = |error: io::Error| StateError::Io(error.to_string());

    let mut digest = Digest::default();
    read_rows(
        &mut *source.open().map_err(io_error)?,
        shard,
        |table, key, value| {
            if tables.contains(&table) {
                digest = digest.plus(digest::hash_row(table as u8, key, value));
            }
            Ok(())
        },
    )?;

    let mark = AppliedMark {
        index: source.mark.index,
        digest,
        meta: Vec::new(),
    };
    let mut writer = Writer::begin(Vec::new(), shard, &mark).map_err(io_error)?;
    read_rows(
        &mut *source.open().map_err(io_error)?,
        shard,
        |table, key, value| {
            if tables.contains(&table) {
                writer
                    .write_row(table as u8, key, value)
                    .map_err(io_error)?;
            }
            Ok(())
        },
    )?;
    let (bytes, _) = writer.finish().map_err(io_error)?;
    Ok(bytes)
}

/// Reads and checks the header only.
pub(crate) fn read_mark(input: &mut dyn Read, shard: ShardId) -> Result<AppliedMark, StateError> {
    let invalid = |detail: String| StateError::Snapshot { shard, detail };
    let mut preamble = [0; MAGIC.len() + 1];
    input
        .read_exact(&mut preamble)
        .map_err(|error| invalid(error.to_string()))?;
    if !preamble.starts_with(MAGIC) || !preamble.ends_with(&[FORMAT]) {
        return Err(invalid("not a snapshot of a known format".to_owned()));
    }

    let bytes = read_frame(input).map_err(invalid)?;
    let header: Header =
        codec::decode(FORMAT, &bytes).map_err(|error| invalid(error.to_string()))?;
    if header.shard != shard {
        return Err(invalid(format!("belongs to shard {}", header.shard)));
    }
    Ok(AppliedMark {
        index: header.index,
        digest: Digest(header.digest),
        meta: header.meta,
    })
}

fn read_frame(input: &mut dyn Read) -> Result<Vec<u8>, String> {
    let mut head = [0; 8];
    input
        .read_exact(&mut head)
        .map_err(|error| format!("cut off: {error}"))?;
    let [a, b, c, d, crc @ ..] = head;
    let length = u32::from_le_bytes([a, b, c, d]) as usize;
    if length > RECORD_BYTES_MAX {
        return Err(format!("a frame of {length} bytes"));
    }

    let mut bytes = vec![0; length];
    input
        .read_exact(&mut bytes)
        .map_err(|error| format!("cut off: {error}"))?;
    if crc32fast::hash(&bytes) == u32::from_le_bytes(crc) {
        Ok(bytes)
    } else {
        Err("checksum of a frame does not match".to_owned())
    }
}

#[cfg(test)]
mod tests;
