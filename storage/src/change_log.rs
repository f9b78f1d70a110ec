//! Stores an append-only sequence of records in the rows of [`Table::Change`].
//!
//! A record is a series of fragments, each with a two-byte header. A row holds whole fragments, and
//! its key is the byte offset at which it ends. Adjacent rows can therefore be joined, and the size
//! of the log is the difference of two offsets. A rejected write leaves a hole between two rows.

use crate::{Operation, Table, Write, codec::CodecError};

/// The table's other rows sort first, so a reader sees a new start before rows disappear.
pub const PREFIX: &[u8] = b"r";
/// A page of sled has up to 17 rows. Above 128 KiB, it becomes a file that needs its own sync.
pub(crate) const ROW_BYTES_MAX: usize = 4096;
const HEADER_BYTES: usize = 2;
const FIRST: u16 = 1 << 15;
const LAST: u16 = 1 << 14;

pub fn key(end_offset: u64) -> Vec<u8> {
    [PREFIX, &end_offset.to_be_bytes()].concat()
}

/// Reverses [`key`].
pub fn end_of(key: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(
        key.strip_prefix(PREFIX)?.try_into().ok()?,
    ))
}

/// Adds the rows of a record that starts at `offset`, and returns its end.
pub fn append(writes: &mut Vec<Write>, mut offset: u64, record: &[u8]) -> u64 {
    let mut fragments = record.chunks(ROW_BYTES_MAX - HEADER_BYTES).peekable();
    let mut flags = FIRST;
    while let Some(fragment) = fragments.next() {
        if fragments.peek().is_none() {
            flags |= LAST;
        }
        let length = u16::try_from(fragment.len()).expect("a fragment fits into a row");
        let row = [&(flags | length).to_be_bytes(), fragment].concat();
        offset += row.len() as u64;
        writes.push(Write::put(Table::Change, key(offset), row));
        flags = 0;
    }
    offset
}

/// Like [`append`], but reuses the buffer of a record that fits into one row.
pub fn append_owned(writes: &mut Vec<Write>, offset: u64, mut record: Vec<u8>) -> u64 {
    match u16::try_from(record.len()) {
        Ok(length @ 1..) if HEADER_BYTES + record.len() <= ROW_BYTES_MAX => {
            record.splice(..0, (FIRST | LAST | length).to_be_bytes());
            let end = offset + record.len() as u64;
            writes.push(Write::put(Table::Change, key(end), record));
            end
        },
        _ => append(writes, offset, &record),
    }
}

/// Takes the new rows out of commands that commit together, and returns them as few rows.
pub fn coalesce<'a>(commands: impl Iterator<Item = &'a mut Vec<Write>>) -> Vec<Write> {
    let mut rows: Vec<Write> = Vec::new();
    let mut last_end = 0;

    for writes in commands {
        writes.retain_mut(|write| {
            let (Table::Change, Some(end), Operation::Put(bytes)) =
                (write.table, end_of(&write.key), &mut write.operation)
            else {
                return true;
            };
            let key = std::mem::take(&mut write.key);
            if let Some(last) = rows.last_mut()
                && let Operation::Put(row) = &mut last.operation
                && last_end + bytes.len() as u64 == end
                && row.len() + bytes.len() <= ROW_BYTES_MAX
            {
                row.append(bytes);
                last.key = key;
            } else {
                rows.push(Write::put(Table::Change, key, std::mem::take(bytes)));
            }
            last_end = end;
            false
        });
    }
    rows
}

/// Rebuilds records from rows in key order. Skips a record that lacks a fragment.
#[derive(Default)]
pub struct Assembler {
    partial_record: Option<Vec<u8>>,
    offset: u64,
}

impl Assembler {
    /// Returns the records that this row completes, each with its end.
    pub fn push(
        &mut self,
        end_offset: u64,
        mut row: &[u8],
    ) -> Result<Vec<(u64, Vec<u8>)>, CodecError> {
        let start_offset = end_offset.saturating_sub(row.len() as u64);
        if std::mem::replace(&mut self.offset, start_offset) != start_offset {
            self.partial_record = None;
        }

        let mut records = Vec::new();
        while let Some((header, rest)) = row.split_first_chunk() {
            let header = u16::from_be_bytes(*header);
            let length = usize::from(header & !(FIRST | LAST));
            let (fragment, rest) = rest
                .split_at_checked(length)
                .ok_or(CodecError::TooShort(rest.len()))?;
            row = rest;
            self.offset += (HEADER_BYTES + length) as u64;

            if header & FIRST != 0 {
                self.partial_record = Some(Vec::new());
            }
            if let Some(partial_record) = &mut self.partial_record {
                partial_record.extend_from_slice(fragment);
            }
            if header & LAST != 0 {
                records.extend(
                    self.partial_record
                        .take()
                        .map(|record| (self.offset, record)),
                );
            }
        }
        Ok(records)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assemble<'a>(rows: impl IntoIterator<Item = &'a Write>) -> Vec<(u64, Vec<u8>)> {
        let mut assembler = Assembler::default();
        let records = rows.into_iter().flat_map(|write| {
            let Operation::Put(row) = &write.operation else {
                panic!("not a row");
            };
            assert!(row.len() <= ROW_BYTES_MAX);
            assembler.push(end_of(&write.key).unwrap(), row).unwrap()
        });
        records.collect()
    }

    #[test]
    fn the_records_of_a_batch_share_a_row_unless_a_hole_separates_them() {
        let other = Write::delete(Table::Change, key(0));
        let mut commands = [(0, b"a"), (3, b"b"), (9, b"c")].map(|(offset, record)| {
            let mut writes = vec![other.clone()];
            append_owned(&mut writes, offset, record.to_vec());
            writes
        });

        let rows = coalesce(commands.iter_mut());
        let golden = Write::put(
            Table::Change,
            b"r\0\0\0\0\0\0\0\x06",
            b"\xc0\x01a\xc0\x01b".into(),
        );
        assert_eq!((rows.len(), &rows[0]), (2, &golden));
        assert_eq!(commands[1], [other]);
        assert_eq!(
            assemble(&rows),
            [(3, vec![b'a']), (6, vec![b'b']), (12, vec![b'c'])]
        );
    }

    #[test]
    fn a_large_record_is_returned_whole_or_not_at_all() {
        let large = vec![7; 10_000];
        let mut writes = Vec::new();
        let middle = append_owned(&mut writes, 0, large.clone());
        let small = (append(&mut writes, middle, b"a"), vec![b'a']);
        let rows = coalesce([&mut writes].into_iter());

        assert_eq!(assemble(&rows), [(middle, large), small.clone()]);
        assert!(assemble(&rows[..2]).is_empty());
        assert_eq!(assemble([&rows[0], &rows[2]]), [small]);
    }
}
