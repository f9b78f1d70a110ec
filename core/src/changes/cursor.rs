//! Positions in the logs of the shards.

use std::fmt;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::ids::ShardId;

const FORMAT: u8 = 1;
/// A tag takes three bytes of a cursor.
const TAG_MAX: u64 = (1 << 21) - 1;

/// A random number that identifies an unbroken log of one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogId(pub u64);

impl LogId {
    pub const fn at(self, offset: u64) -> Position {
        Position {
            tag: self.0 % TAG_MAX + 1,
            offset,
        }
    }
}

/// A place between two records of a shard. The default belongs to no log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The short form of the [`LogId`].
    pub tag: u64,
    /// Bytes since the start of the log.
    pub offset: u64,
}

impl Position {
    /// The start of the log at the first read, so retention cannot expire it.
    pub const OLDEST: Self = Self { tag: 0, offset: 1 };

    pub const fn is_known(self) -> bool {
        self.tag != 0
    }
}

/// Identifies a record or one of its messages, on every node and in every delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordId {
    pub log: LogId,
    /// The end of the record. A message uses an offset inside its record.
    pub offset: u64,
}

impl RecordId {
    /// Returns the ID of a result that `step` has made from this record.
    #[must_use]
    pub fn derive(self, step: &str) -> Self {
        Self {
            log: LogId(xxh3_64_with_seed(step.as_bytes(), self.log.0)),
            ..self
        }
    }
}

impl fmt::Display for RecordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{}", self.log.0, self.offset)
    }
}

/// A reader's position in each shard. Its text is safe in URLs, and has no dot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cursor(Vec<Position>);

impl Cursor {
    pub fn unknown(shard_count: usize) -> Self {
        Self(vec![Position::default(); shard_count])
    }

    pub fn shards(&self) -> usize {
        self.0.len()
    }

    pub fn positions(&self) -> impl Iterator<Item = (ShardId, Position)> {
        (0..=u16::MAX).map(ShardId).zip(self.0.iter().copied())
    }

    pub fn get(&self, shard: ShardId) -> Position {
        self.0
            .get(usize::from(shard.0))
            .copied()
            .unwrap_or_default()
    }

    pub fn set(&mut self, shard: ShardId, position: Position) {
        if let Some(slot) = self.0.get_mut(usize::from(shard.0)) {
            *slot = position;
        }
    }

    /// Returns `None` for a truncated or altered text.
    pub fn parse(text: &str) -> Option<Self> {
        let bytes = BASE64.decode(text).ok()?;
        let (body, checksum) = bytes.split_last_chunk::<4>()?;
        if crc32fast::hash(body).to_le_bytes() != *checksum {
            return None;
        }

        let mut rest = body.strip_prefix(&[FORMAT])?;
        let mut positions = Vec::new();
        while !rest.is_empty() {
            positions.push(Position {
                tag: take_varint(&mut rest)?,
                offset: take_varint(&mut rest)?,
            });
        }
        Some(Self(positions))
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = Vec::with_capacity(8 * self.0.len() + 5);
        bytes.push(FORMAT);
        for position in &self.0 {
            put_varint(&mut bytes, position.tag);
            put_varint(&mut bytes, position.offset);
        }
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        f.write_str(&BASE64.encode(bytes))
    }
}

fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.push(number.to_le_bytes()[0]);
}

fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_survives_its_text_and_a_truncated_text_is_rejected() {
        let mut cursor = Cursor::unknown(3);
        cursor.set(ShardId(0), LogId(u64::MAX).at(u64::MAX));
        cursor.set(ShardId(2), LogId(0).at(128));
        let text = cursor.to_string();
        assert_eq!(Cursor::parse(&text), Some(cursor));
        assert!((0..text.len()).all(|end| Cursor::parse(&text[..end]).is_none()));
    }
}
