//! The rows of [`Table::Change`]. [`change_log`] defines those that hold records.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use umbel_core::{
    changes::{ChangeRecord, Consumer, LogId},
    time::Timestamp,
};
use umbel_storage::{
    Table, Write,
    change_log::{self, Assembler},
    codec,
};

use crate::{model::Refused, records::Rows};

const FORMAT: u8 = 1;
/// Holds the [`Identity`].
pub(super) const IDENTITY: &[u8] = b"i";
/// Holds the offset up to which records are deleted.
pub(super) const TRIMMED: &[u8] = b"b";
/// Precedes a consumer with a backlog. The row holds its [`Checkpoint`].
const CONSUMERS: &[u8] = b"c";
const ROWS_PER_SCAN: usize = 16;

#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Identity {
    pub(super) id: LogId,
    /// Every repair and recovery raises this number in the shard, which ends the identity.
    pub(super) skipped_versions: u64,
    /// Messages up to `previous_end` keep this ID, because a spool may already have them.
    pub(super) previous_id: LogId,
    pub(super) previous_end: u64,
}

/// The stored offsets of a consumer.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    /// Messages up to here depend on no spool.
    pub(super) confirmed: u64,
    /// Messages up to here are spooled, and their rules have finished.
    pub(super) finished: u64,
}

pub(super) fn encode(value: &impl Serialize) -> Result<Vec<u8>, Refused> {
    codec::encode(FORMAT, value).map_err(|_too_large| Refused::TooLarge)
}

pub(super) fn decode<T: DeserializeOwned>(rows: Rows<'_>, bytes: &[u8]) -> Result<T, Refused> {
    codec::decode(FORMAT, bytes).map_err(|error| rows.unreadable(&error))
}

pub(super) fn put(key: &[u8], value: &impl Serialize) -> Result<Write, Refused> {
    Ok(Write::put(Table::Change, key, encode(value)?))
}

pub(super) fn get<T: DeserializeOwned>(rows: Rows<'_>, key: &[u8]) -> Result<Option<T>, Refused> {
    let row = rows.get(Table::Change, key)?;
    row.map(|row| decode(rows, &row)).transpose()
}

pub(super) fn consumer_key(consumer: &Consumer) -> Result<Vec<u8>, Refused> {
    Ok([CONSUMERS, &encode(consumer)?].concat())
}

/// Needs no pagination, because the catalog limits the number of sinks and rules.
pub(super) fn consumers(rows: Rows<'_>) -> Result<Vec<(Consumer, Checkpoint)>, Refused> {
    let entries = rows.scan(Table::Change, CONSUMERS, None, usize::MAX)?;
    let entries = entries.iter().map(|(key, value)| {
        let consumer = key.strip_prefix(CONSUMERS).unwrap_or_default();
        Ok((decode(rows, consumer)?, decode(rows, value)?))
    });
    entries.collect()
}

/// Finds the end of the log by bisection, because the store cannot scan backward.
pub(super) fn find_end(rows: Rows<'_>, trimmed_offset: u64) -> Result<u64, Refused> {
    let find_end_after = |offset| {
        let after = change_log::key(offset);
        let pairs = rows.scan(Table::Change, change_log::PREFIX, Some(&after), 1)?;
        Ok::<_, Refused>(pairs.first().and_then(|(key, _)| change_log::end_of(key)))
    };
    let Some(mut end) = find_end_after(trimmed_offset)? else {
        return Ok(trimmed_offset);
    };

    let mut step = 1 << 28;
    while step > 0 {
        match find_end_after(end + step - 1)? {
            Some(later_end) => end = later_end,
            None => step /= 2,
        }
    }
    Ok(end)
}

/// Returns the time of the first record. A trimmed record counts while its row remains.
pub(crate) fn oldest_stored(rows: Rows<'_>) -> Result<Option<Timestamp>, Refused> {
    let first = Scanner::new(rows, 0).next_record()?;
    Ok(first.map(|(_, record)| record.at))
}

/// Reads records in order. It skips deleted ones, so callers check the log's start afterward.
pub(super) struct Scanner<'a> {
    rows: Rows<'a>,
    start_offset: u64,
    assembler: Assembler,
    ready_records: VecDeque<(u64, Vec<u8>)>,
    is_exhausted: bool,
    /// The ends of the rows that were read.
    pub(super) row_ends: Vec<u64>,
}

impl<'a> Scanner<'a> {
    pub(super) fn new(rows: Rows<'a>, start_offset: u64) -> Self {
        Self {
            rows,
            start_offset,
            assembler: Assembler::default(),
            ready_records: VecDeque::new(),
            is_exhausted: false,
            row_ends: Vec::new(),
        }
    }

    /// Returns the next record and its end.
    pub(super) fn next_record(&mut self) -> Result<Option<(u64, ChangeRecord)>, Refused> {
        let next = self.next_encoded()?;
        next.map(|(end, bytes)| Ok((end, decode(self.rows, &bytes)?)))
            .transpose()
    }

    /// For readers that must pass a record that they cannot decode.
    pub(super) fn next_encoded(&mut self) -> Result<Option<(u64, Vec<u8>)>, Refused> {
        while self.ready_records.is_empty() && !self.is_exhausted {
            self.scan()?;
        }
        Ok(self.ready_records.pop_front())
    }

    fn scan(&mut self) -> Result<(), Refused> {
        let after = change_log::key(self.row_ends.last().copied().unwrap_or(self.start_offset));
        let page = self.rows.scan(
            Table::Change,
            change_log::PREFIX,
            Some(&after),
            ROWS_PER_SCAN,
        )?;
        self.is_exhausted = page.len() < ROWS_PER_SCAN;

        for (key, row) in page {
            let end = change_log::end_of(&key).ok_or(Refused::Unreadable)?;
            let records = self.assembler.push(end, &row);
            let records = records.map_err(|error| self.rows.unreadable(&error))?;
            self.ready_records.extend(
                records
                    .into_iter()
                    .filter(|(end, _)| *end > self.start_offset),
            );
            self.row_ends.push(end);
        }
        Ok(())
    }
}
