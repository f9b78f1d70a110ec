//! The files of a spool: segments, each named by the number of its first record, and the cursor.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io,
    os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use super::{Position, Segment, frame};

/// Segment header. The last byte is the format version of frames and records.
const HEADER: &[u8; 8] = b"UMBSPOL\x01";
pub(super) const HEADER_BYTES: u64 = HEADER.len() as u64;
const SEGMENT_SUFFIX: &str = ".seg";
const CURSOR: &str = "cursor";

pub(super) fn path(dir: &Path, first_number: u64) -> PathBuf {
    dir.join(format!("{first_number:020}{SEGMENT_SUFFIX}"))
}

/// Opens a file with owner-only permissions, because it contains device data.
fn open(dir: &Path, path: &Path) -> io::Result<File> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false);
    options.mode(0o600).open(path)
}

/// Lists the segments in order.
pub(super) fn list(dir: &Path) -> io::Result<Vec<Segment>> {
    let mut segments = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let first_number = name
            .to_str()
            .and_then(|name| name.strip_suffix(SEGMENT_SUFFIX)?.parse().ok());
        if let Some(first_number) =
            first_number.filter(|first_number| path(dir, *first_number) == entry.path())
        {
            let bytes = entry.metadata()?.len();
            segments.push(Segment {
                first_number,
                bytes,
            });
        }
    }
    segments.sort_unstable_by_key(|segment| segment.first_number);
    Ok(segments)
}

/// The segment that is written to.
pub(super) struct Head {
    pub(super) file: File,
    pub(super) bytes: u64,
    pub(super) record_count: u64,
    /// A partial record was truncated.
    pub(super) was_torn: bool,
}

/// Opens or creates a segment for appending after its last complete record.
pub(super) fn open_head(dir: &Path, first_number: u64) -> io::Result<Head> {
    let path = path(dir, first_number);
    let file = open(dir, &path)?;
    let content = fs::read(&path)?;
    let magic = HEADER.split_at(HEADER.len() - 1).0;
    if content.starts_with(magic) && content.len() > magic.len() && !content.starts_with(HEADER) {
        let message = format!("{} was written by a later release", path.display());
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }

    let frames = content.get(HEADER.len()..).unwrap_or_default();
    let mut rest = frames;
    let mut record_count = 0;
    while let Some((_, next)) = frame::take(rest) {
        rest = next;
        record_count += 1;
    }
    let valid_bytes = HEADER_BYTES + (frames.len() - rest.len()) as u64;

    let write_result = file
        .write_all_at(HEADER, 0)
        .and_then(|()| file.set_len(valid_bytes));
    if write_result.is_err() && content.is_empty() {
        // The file's name would claim record numbers that the previous segment continues to use.
        remove(&path)?;
    }
    write_result?;
    Ok(Head {
        file,
        bytes: valid_bytes,
        record_count,
        was_torn: !rest.is_empty(),
    })
}

/// Deletes a file if it exists.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Reads up to `length` at `offset`. Returns fewer if the file is shorter or missing.
pub(super) fn read(path: &Path, offset: u64, length: u64) -> io::Result<Vec<u8>> {
    use io::{Read as _, Seek as _};
    let mut file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        result => result?,
    };
    file.seek(io::SeekFrom::Start(offset))?;
    let mut content = Vec::with_capacity(usize::try_from(length).unwrap_or_default());
    file.take(length).read_to_end(&mut content)?;
    Ok(content)
}

/// Stores the position of the first uncommitted record. Written in place without fsync: a stale or
/// corrupt cursor causes duplicates but no loss.
pub(super) struct Cursor(File);

impl Cursor {
    pub(super) fn open(dir: &Path) -> io::Result<(Self, Option<Position>)> {
        let path = dir.join(CURSOR);
        let file = open(dir, &path)?;
        let content = read(&path, 0, 64)?;
        let position = frame::take(&content).and_then(|(record, _)| {
            let (number, offset) = record.split_first_chunk()?;
            Some(Position {
                number: u64::from_le_bytes(*number),
                offset: u64::from_le_bytes(*offset.first_chunk()?),
            })
        });
        Ok((Self(file), position))
    }

    pub(super) fn save(&self, position: Position) -> io::Result<()> {
        let mut content = Vec::new();
        frame::put(&mut content, |out| {
            out.extend(position.number.to_le_bytes());
            out.extend(position.offset.to_le_bytes());
        });
        self.0.write_all_at(&content, 0)
    }

    /// Called at startup. A cursor from before a lost tail must not reappear and skip the records
    /// written in its place.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}
