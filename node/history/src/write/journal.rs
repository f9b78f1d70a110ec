//! The journal: batches in numbered files, until their records are in chunks. There is no clean end; every start reads it.

use std::{
    collections::VecDeque,
    fs::{self, File},
    io::{self, Write as _},
    path::PathBuf,
};

use crate::files::{self, Folder};

const ENDING: &str = ".journal";
/// Begins each frame, before length and checksum; the last byte is the format. Behind damage the next frame is found by it.
const MAGIC: [u8; 4] = *b"\xf5UH\x01";

/// The journal of one table.
#[derive(Debug)]
pub(super) struct Journal {
    /// Its files, the oldest first.
    numbers: VecDeque<u64>,
    /// The highest number that was ever used.
    last: u64,
    /// The last file, as long as it is written to.
    open: Option<File>,
    is_synced: bool,
}

impl Journal {
    /// `flushed` is the highest number that chunks know of.
    pub(super) fn open(folder: &Folder, flushed: u64) -> io::Result<Self> {
        let names = folder.names()?.into_iter();
        let numbers = names.filter_map(|name| name.strip_suffix(ENDING)?.parse::<u64>().ok());
        let mut numbers: Vec<_> = numbers.collect();
        numbers.sort_unstable();
        Ok(Self {
            last: numbers.last().map_or(flushed, |last| flushed.max(*last)),
            numbers: numbers.into(),
            open: None,
            is_synced: true,
        })
    }

    pub(super) fn numbers(&self) -> Vec<u64> {
        self.numbers.iter().copied().collect()
    }

    /// Writes a batch where the end of the process does not reach it, and says to which file.
    pub(super) fn append(&mut self, folder: &Folder, batch: &[u8], now: u64) -> io::Result<u64> {
        // After an error the file ends in half a frame, and is not written to again.
        let mut file = if let Some(file) = self.open.take() {
            file
        } else {
            // Numbers follow the clock, so that they rise even if the file that knew the last one is lost.
            let number = (self.last + 1).max(now / 1000);
            let file = folder.create(&path(folder, number))?;
            self.last = number;
            self.numbers.push_back(number);
            folder.sync()?;
            file
        };
        let length = u32::try_from(batch.len()).map_err(io::Error::other)?;
        let checksum = crc32fast::hash(batch);
        file.write_all([MAGIC, length.to_le_bytes(), checksum.to_le_bytes()].as_flattened())?;
        file.write_all(batch)?;
        self.open = Some(file);
        self.is_synced = false;
        Ok(self.last)
    }

    pub(super) const fn is_synced(&self) -> bool {
        self.is_synced
    }

    /// Puts what was written where a power cut does not reach it.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        let was_synced = std::mem::replace(&mut self.is_synced, true);
        match &self.open {
            Some(file) if !was_synced => file.sync_data(),
            Some(_) | None => Ok(()),
        }
    }

    /// Ends the last file, and says its number: whatever comes from now on has a higher one.
    pub(super) fn rotate(&mut self) -> io::Result<u64> {
        let synced = self.sync();
        self.open = None;
        synced.map(|()| self.last)
    }

    /// Deletes the files before `needed`; all if none is needed.
    pub(super) fn trim(&mut self, folder: &Folder, needed: Option<u64>) -> io::Result<()> {
        let open = self.open.as_ref().map(|_| self.last);
        let needed = needed.or(open).unwrap_or(u64::MAX);
        while let Some(oldest) = self.numbers.front().filter(|oldest| **oldest < needed) {
            files::remove(&path(folder, *oldest))?;
            self.numbers.pop_front();
        }
        Ok(())
    }
}

/// Visits the batches of a file. Damage costs the batches that it touches, and is told.
pub(super) fn replay(folder: &Folder, number: u64, mut visit: impl FnMut(&[u8]) -> Option<()>) {
    let path = path(folder, number);
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) => return folder.tell_damage(&path, &error),
    };
    let mut rest = bytes.as_slice();
    while !rest.is_empty() {
        let found = frame(rest);
        if let Frame::Whole(batch, behind) = found
            && visit(batch).is_some()
        {
            rest = behind;
            continue;
        }
        let behind = rest.get(1..).unwrap_or_default();
        let next = behind.windows(MAGIC.len()).position(|some| some == MAGIC);
        // The process may have ended in the middle of its last frame.
        if next.is_some() || !matches!(found, Frame::Cut) {
            folder.tell_damage(&path, &"a batch does not match its checksum");
        }
        rest = next.and_then(|next| behind.get(next..)).unwrap_or_default();
    }
}

#[derive(Clone, Copy)]
enum Frame<'a> {
    /// Its batch, and what follows.
    Whole(&'a [u8], &'a [u8]),
    Cut,
    Damaged,
}

fn frame(bytes: &[u8]) -> Frame<'_> {
    let ([magic, length, checksum, ..], _) = bytes.as_chunks::<4>() else {
        return Frame::Cut;
    };
    if *magic != MAGIC {
        return Frame::Damaged;
    }
    let content = bytes.get(12..).unwrap_or_default();
    match content.split_at_checked(u32::from_le_bytes(*length) as usize) {
        Some((batch, rest)) if crc32fast::hash(batch) == u32::from_le_bytes(*checksum) => {
            Frame::Whole(batch, rest)
        },
        Some(_) => Frame::Damaged,
        None => Frame::Cut,
    }
}

fn path(folder: &Folder, number: u64) -> PathBuf {
    folder.path.join(format!("{number}{ENDING}"))
}
