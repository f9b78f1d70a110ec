//! High-water mark: a lower bound on the log's contents, stored outside the log.
//!
//! Recovery truncates an unreadable tail. That is correct for a torn write, but loses acknowledged
//! entries after a flipped bit. Each flush therefore writes a sequence number to the log, and this
//! file holds the last durable one. The file is not synced, so after a power cut it can lag but
//! never lead. A log that recovers to a lower number has lost acknowledged data.

use std::{
    fs::{File, OpenOptions},
    io,
    os::unix::fs::{FileExt, OpenOptionsExt as _},
    path::Path,
};

use crate::permissions::FILE_MODE;

const BYTES: usize = 12;

#[derive(Debug)]
pub(super) struct HighWater(File);

impl HighWater {
    /// Opens or creates the file and returns its flush number, or 0 if the checksum fails.
    pub(super) fn open(path: &Path) -> io::Result<(Self, u64)> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(FILE_MODE)
            .open(path)?;

        let mut bytes = [0; BYTES];
        let flush_number = match file.read_exact_at(&mut bytes, 0) {
            Ok(()) => decode(bytes).unwrap_or_else(|| {
                tracing::warn!(path = %path.display(), "cannot read the high-water mark of the Raft log");
                0
            }),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => 0,
            Err(error) => return Err(error),
        };
        Ok((Self(file), flush_number))
    }

    /// Notes that everything up to flush `flush_number` is durable.
    pub(super) fn raise(&self, flush_number: u64) -> io::Result<()> {
        self.0.write_all_at(&encode(flush_number), 0)
    }
}

fn encode(number: u64) -> [u8; BYTES] {
    let mut bytes = [0; BYTES];
    let (value, crc) = bytes.split_at_mut(8);
    value.copy_from_slice(&number.to_le_bytes());
    crc.copy_from_slice(&crc32fast::hash(&number.to_le_bytes()).to_le_bytes());
    bytes
}

fn decode(bytes: [u8; BYTES]) -> Option<u64> {
    let (value, crc) = bytes.split_first_chunk::<8>()?;
    (crc == crc32fast::hash(value).to_le_bytes()).then(|| u64::from_le_bytes(*value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mark_round_trips_and_a_corrupt_file_reads_as_zero() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let path = dir.path().join("high-water");
        let (mark, number) = HighWater::open(&path).expect("created");
        assert_eq!(number, 0);
        mark.raise(7).expect("written");
        mark.raise(9).expect("written");
        assert_eq!(HighWater::open(&path).expect("opened").1, 9);
        let mut bytes = std::fs::read(&path).expect("readable");
        bytes[0] ^= 1;
        std::fs::write(&path, bytes).expect("writable");
        assert_eq!(HighWater::open(&path).expect("opened").1, 0);
    }
}
