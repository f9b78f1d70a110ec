//! Columnar encoding of one device's reports. Reports with the same metrics form a group and share
//! their timestamp columns.

use std::sync::Arc;

use super::{
    batch::Record,
    column::{Number, put_integers, put_numbers, read_integers, read_values},
    row::Dictionary,
    varint::{Reader, VarintWrite as _},
};

/// Maximum records per chunk. A reader decodes a whole column to get one value.
pub(crate) const RECORDS_MAX: usize = 1_024;
/// Number of reports with the same timestamp that are compared to find duplicates.
const DEDUP_WINDOW: usize = 16;

/// The samples of one metric, in time order.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Column<'a> {
    pub(crate) metric: &'a str,
    pub(crate) at: &'a [u64],
    pub(crate) received: &'a [u64],
    pub(crate) values: &'a [f64],
}

impl Column<'_> {
    /// Returns the timestamp, receive time and value of each sample.
    pub(crate) fn samples(&self) -> impl Iterator<Item = (u64, u64, f64)> {
        let times = self.at.iter().zip(self.received);
        let samples = times.zip(self.values);
        samples.map(|((at, received), value)| (*at, *received, *value))
    }
}

/// Sorts reports by time and drops duplicates. A resent message with a device timestamp is one
/// measurement. Without a device timestamp, duplicates cannot be detected.
pub(crate) fn sort_and_dedup(mut records: Vec<Record<'_>>) -> Vec<Record<'_>> {
    records.sort_by_key(|record| record.at);
    let mut unique: Vec<Record<'_>> = Vec::with_capacity(records.len());
    for record in records {
        let recent = unique.iter().rev().take(DEDUP_WINDOW);
        let is_duplicate = recent
            .take_while(|other| other.at == record.at)
            .any(|other| {
                let has_own_time = record.at != record.received || other.at != other.received;
                has_own_time && other.layout == record.layout && other.body == record.body
            });
        if !is_duplicate {
            unique.push(record);
        }
    }
    unique
}

/// Reports with the same layout.
struct Group<'a> {
    layout: &'a str,
    records: &'a [Record<'a>],
    /// Values in row-major order, one row per report.
    numbers: Vec<Number>,
}

impl<'a> Group<'a> {
    fn by_layout(
        records: &'a mut [Record<'_>],
        layouts: &'a [Arc<str>],
    ) -> impl Iterator<Item = Self> + use<'a> {
        records.sort_by_key(|record| record.layout);
        let records: &'a [Record<'a>] = records;
        let groups = records.chunk_by(|record, other| record.layout == other.layout);

        groups.filter_map(|records| {
            let layout = layouts.get(records.first()?.layout)?;
            let column_count = layout.split_terminator('\n').count();
            let mut numbers = Vec::with_capacity(records.len() * column_count);
            for record in records {
                let mut reader = Reader(record.body);
                for _ in 0..column_count {
                    numbers.push(Number::read(&mut reader)?);
                }
            }

            Some(Self {
                layout,
                records,
                numbers,
            })
        })
    }

    fn width(&self) -> usize {
        self.numbers.len() / self.records.len()
    }

    fn columns(&self) -> impl Iterator<Item = (&str, impl Iterator<Item = Number> + Clone)> {
        let names = self.layout.split_terminator('\n').enumerate();
        names.map(|(index, name)| {
            let numbers = self.numbers.iter().skip(index).step_by(self.width());
            (name, numbers.copied())
        })
    }
}

/// Encodes the output of [`sort_and_dedup`] as a chunk.
pub(crate) fn encode(
    records: &mut [Record<'_>],
    layouts: &[Arc<str>],
    dictionary: &mut Dictionary,
) -> Vec<u8> {
    let mut out = Vec::with_capacity(256);
    let mut column = Vec::with_capacity(64);
    for group in Group::by_layout(records, layouts) {
        out.put_size(group.records.len());
        out.put_size(group.width());

        let records = group.records.iter();
        let mut times: Vec<_> = records
            .clone()
            .map(|record| record.at.cast_signed())
            .collect();
        put_integers(&mut out, &times);
        times.clear();
        times.extend(records.map(|record| record.received.wrapping_sub(record.at).cast_signed()));
        put_integers(&mut out, &times);

        for (name, numbers) in group.columns() {
            column.clear();
            put_numbers(&mut column, numbers);
            dictionary.put(&mut out, name);
            out.put_bytes(&column);
        }
    }
    out
}

/// Visits the wanted columns of a chunk.
pub(crate) fn read(
    bytes: &[u8],
    dictionary: &Dictionary,
    is_selected: impl Fn(&str) -> bool,
    mut visit: impl FnMut(Column<'_>),
) -> Option<()> {
    let mut reader = Reader(bytes);
    while !reader.is_empty() {
        let record_count = reader
            .size()
            .filter(|record_count| *record_count <= RECORDS_MAX)?;
        let column_count = reader.size()?;
        let at = read_integers(&mut reader, record_count, i64::cast_unsigned)?;
        let mut received = read_integers(&mut reader, record_count, i64::cast_unsigned)?;
        for (delay, at) in received.iter_mut().zip(&at) {
            *delay = delay.wrapping_add(*at);
        }

        for _ in 0..column_count {
            let metric = dictionary.read(&mut reader)?;
            let column = reader.bytes()?;
            if is_selected(metric) {
                visit(Column {
                    metric,
                    at: &at,
                    received: &received,
                    values: &read_values(&mut Reader(column), record_count)?,
                });
            }
        }
    }
    Some(())
}

/// Encodes a chunk again, without the reports that arrived before `cutoff`. The result is empty if
/// none remains.
pub(crate) fn erase(bytes: &[u8], dictionary: &Dictionary, cutoff: u64) -> Option<Vec<u8>> {
    let mut reader = Reader(bytes);
    let mut out = Vec::new();
    while !reader.is_empty() {
        let group_start = reader.0;
        let record_count = reader
            .size()
            .filter(|record_count| *record_count <= RECORDS_MAX)?;
        let column_count = reader.size()?;
        let times = read_integers(&mut reader, record_count, |time| time)?;
        let delays = read_integers(&mut reader, record_count, |delay| delay)?;
        let arrivals = times
            .iter()
            .zip(&delays)
            .map(|(times, delay)| times.wrapping_add(*delay));
        let keep_mask: Vec<_> = arrivals
            .map(|received| received.cast_unsigned() >= cutoff)
            .collect();

        let mut columns = Vec::new();
        for _ in 0..column_count {
            let name_start = reader.0;
            dictionary.read(&mut reader)?;
            let encoded_name = name_start.strip_suffix(reader.0)?;
            columns.push((encoded_name, reader.bytes()?));
        }

        let times = select(&times, &keep_mask);
        if times.len() == record_count {
            out.extend_from_slice(group_start.strip_suffix(reader.0)?);
        } else if !times.is_empty() {
            out.put_size(times.len());
            out.put_size(column_count);
            put_integers(&mut out, &times);
            put_integers(&mut out, &select(&delays, &keep_mask));

            for (encoded_name, column) in columns {
                let values = select(&read_values(&mut Reader(column), record_count)?, &keep_mask);
                let mut column = Vec::new();
                put_numbers(&mut column, values.iter().copied().map(Number::from_f64));
                out.extend_from_slice(encoded_name);
                out.put_bytes(&column);
            }
        }
    }
    Some(out)
}

fn select<T: Copy>(items: &[T], mask: &[bool]) -> Vec<T> {
    let pairs = items.iter().zip(mask);
    pairs
        .filter_map(|(item, is_kept)| is_kept.then_some(*item))
        .collect()
}

/// Like [`read`], for reports that have not been flushed to a chunk.
pub(crate) fn read_records(
    records: &[u8],
    layouts: &[Arc<str>],
    is_selected: impl Fn(&str) -> bool,
    mut visit: impl FnMut(Column<'_>),
) {
    let mut records = sort_and_dedup(Record::decode_all(records).collect());
    for group in Group::by_layout(&mut records, layouts) {
        let times = group
            .records
            .iter()
            .map(|record| (record.at, record.received));
        let (at, received): (Vec<_>, Vec<_>) = times.unzip();
        for (metric, numbers) in group.columns().filter(|(metric, _)| is_selected(metric)) {
            visit(Column {
                metric,
                at: &at,
                received: &received,
                values: &numbers.map(Number::value).collect::<Vec<_>>(),
            });
        }
    }
}
