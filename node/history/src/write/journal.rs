//! Write-ahead journal: numbered files that hold batches until they are flushed to chunks. There is
//! no clean shutdown, so every startup replays it.

use std::{
    collections::VecDeque,
    fs::{self, File},
    io::{self, Write as _},
    path::PathBuf,
};

use crate::files::{self, Folder, JOURNAL_SUFFIX};

/// Frame marker, followed by length and checksum. The last byte is the format version. Replay
/// searches for the marker to resume after corruption.
const MAGIC: [u8; 4] = *b"\xf5UH\x01";

/// The journal of one table.
#[derive(Debug)]
pub(super) struct Journal {
    /// File numbers, oldest first.
    file_numbers: VecDeque<u64>,
    /// The highest number that was ever used.
    last_number: u64,
    /// The newest file, while it is open for writing.
    open_file: Option<File>,
    is_synced: bool,
}

impl Journal {
    /// Opens the journal. `flushed_journal` is the highest file number that chunks refer to.
    pub(super) fn open(folder: &Folder, flushed_journal: u64) -> io::Result<Self> {
        let names = folder.names()?.into_iter();
        let file_numbers =
            names.filter_map(|name| name.strip_suffix(JOURNAL_SUFFIX)?.parse::<u64>().ok());
        let mut file_numbers: Vec<_> = file_numbers.collect();
        file_numbers.sort_unstable();
        Ok(Self {
            last_number: file_numbers
                .last()
                .map_or(flushed_journal, |last| flushed_journal.max(*last)),
            file_numbers: file_numbers.into(),
            open_file: None,
            is_synced: true,
        })
    }

    pub(super) fn numbers(&self) -> Vec<u64> {
        self.file_numbers.iter().copied().collect()
    }

    /// Appends a batch so that it survives a process crash. Returns the file number.
    pub(super) fn append(&mut self, folder: &Folder, batch: &[u8], now: u64) -> io::Result<u64> {
        // After an error the file ends in a partial frame and is not reused.
        let mut file = if let Some(file) = self.open_file.take() {
            file
        } else {
            // Numbers derive from the clock, so they increase even if the file that recorded the
            // last number is lost.
            let number = (self.last_number + 1).max(now / 1000);
            let file = folder.create(&path(folder, number))?;
            self.last_number = number;
            self.file_numbers.push_back(number);
            folder.sync()?;
            file
        };

        let length = u32::try_from(batch.len()).map_err(io::Error::other)?;
        let checksum = crc32fast::hash(batch);
        file.write_all([MAGIC, length.to_le_bytes(), checksum.to_le_bytes()].as_flattened())?;
        file.write_all(batch)?;
        self.open_file = Some(file);
        self.is_synced = false;
        Ok(self.last_number)
    }

    pub(super) const fn is_synced(&self) -> bool {
        self.is_synced
    }

    /// Syncs the written batches so that they survive a power loss.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        let was_synced = std::mem::replace(&mut self.is_synced, true);
        match &self.open_file {
            Some(file) if !was_synced => file.sync_data(),
            Some(_) | None => Ok(()),
        }
    }

    /// Closes the current file and returns its number. Later batches go to files with higher
    /// numbers.
    pub(super) fn rotate(&mut self) -> io::Result<u64> {
        let synced = self.sync();
        self.open_file = None;
        synced.map(|()| self.last_number)
    }

    /// Deletes the files before `first_needed`; all if none is needed.
    pub(super) fn trim(&mut self, folder: &Folder, first_needed: Option<u64>) -> io::Result<()> {
        let open_file_number = self.open_file.as_ref().map(|_| self.last_number);
        let first_needed = first_needed.or(open_file_number).unwrap_or(u64::MAX);
        while let Some(oldest) = self
            .file_numbers
            .front()
            .filter(|oldest| **oldest < first_needed)
        {
            files::remove(&path(folder, *oldest))?;
            self.file_numbers.pop_front();
        }
        Ok(())
    }
}

/// Visits the batches of a file. Skips and reports corrupt batches.
pub(super) fn replay(folder: &Folder, number: u64, mut visit: impl FnMut(&[u8]) -> Option<()>) {
    let path = path(folder, number);
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) => return folder.report_corruption(&path, &error),
    };

    let mut rest = bytes.as_slice();
    while !rest.is_empty() {
        let frame = parse_frame(rest);
        if let Frame::Complete(batch, tail) = frame
            && visit(batch).is_some()
        {
            rest = tail;
            continue;
        }

        let tail = rest.get(1..).unwrap_or_default();
        let next_frame_offset = tail.windows(MAGIC.len()).position(|window| window == MAGIC);
        // A truncated last frame is normal after a crash.
        if next_frame_offset.is_some() || !matches!(frame, Frame::Truncated) {
            folder.report_corruption(&path, &"a batch does not match its checksum");
        }
        rest = next_frame_offset
            .and_then(|next_frame_offset| tail.get(next_frame_offset..))
            .unwrap_or_default();
    }
}

#[derive(Clone, Copy)]
enum Frame<'a> {
    /// The batch and the remaining bytes.
    Complete(&'a [u8], &'a [u8]),
    Truncated,
    Corrupt,
}

fn parse_frame(bytes: &[u8]) -> Frame<'_> {
    let ([magic, length, checksum, ..], _) = bytes.as_chunks::<4>() else {
        return Frame::Truncated;
    };
    if *magic != MAGIC {
        return Frame::Corrupt;
    }

    let content = bytes.get(12..).unwrap_or_default();
    match content.split_at_checked(u32::from_le_bytes(*length) as usize) {
        Some((batch, rest)) if crc32fast::hash(batch) == u32::from_le_bytes(*checksum) => {
            Frame::Complete(batch, rest)
        },
        Some(_) => Frame::Corrupt,
        None => Frame::Truncated,
    }
}

fn path(folder: &Folder, number: u64) -> PathBuf {
    folder.path.join(format!("{number}{JOURNAL_SUFFIX}"))
}
