//! Encoded rows for the tables `reports` and `timeline`.

use metrics::counter;
use umbel_core::{streams::Readings, time::Timestamp};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::put_text;
use crate::{
    codec::varint::{Reader, VarintWrite as _},
    event::{Event, PresenceSnapshot, STATES},
    key::Key,
    metrics::WRITTEN,
    store::TIME_MAX,
};

const INSERT_REPORTS: &str = include_str!("../../sql/write/reports.sql");
const INSERT_TIMELINE: &str = include_str!("../../sql/write/timeline.sql");
/// First field of a spool record.
const SPOOL_FORMAT: u64 = 1;

/// Rows to insert. Inserting them again is harmless, because readers remove the duplicates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rows {
    reports: TableRows,
    timeline: TableRows,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct TableRows {
    bytes: Vec<u8>,
    count: u64,
}

impl Rows {
    pub fn record(
        &mut self,
        device: &str,
        at: Timestamp,
        received: Timestamp,
        sequence: u64,
        readings: &Readings,
    ) {
        if readings.is_empty() {
            return;
        }
        self.reports.count += 1;

        let out = &mut self.reports.bytes;
        put_text(out, device);
        put_position(out, at, received, sequence);
        put_text(out, readings.layout());
        out.put_size(readings.len());
        for value in readings.values() {
            out.extend_from_slice(&value.to_le_bytes());
        }
    }

    pub fn record_event(
        &mut self,
        device: &str,
        at: Timestamp,
        received: Timestamp,
        sequence: u64,
        event: &Event,
    ) {
        self.timeline.count += 1;

        let out = &mut self.timeline.bytes;
        put_text(out, device);
        out.extend_from_slice(&Key::for_device(device).number().to_le_bytes());
        put_position(out, at, received, sequence);
        out.push(event.kind() as u8);
        out.push(u8::from(matches!(event, Event::Presence { .. })));

        let (states, texts) = match event {
            Event::Presence { before, after } => ([before.as_ref(), after.as_ref()], [""; 2]),
            Event::Note {
                summary, details, ..
            } => ([None; 2], [summary.as_str(), details.as_str()]),
        };
        for state in states {
            put_presence(out, state);
        }
        for text in texts {
            put_text(out, text);
        }
    }

    pub const fn count(&self) -> u64 {
        self.reports.count + self.timeline.count
    }

    pub const fn bytes(&self) -> usize {
        self.reports.bytes.len() + self.timeline.bytes.len()
    }

    pub fn extend(&mut self, other: &Self) {
        self.reports
            .extend(other.reports.count, &other.reports.bytes);
        self.timeline
            .extend(other.timeline.count, &other.timeline.bytes);
    }

    /// Returns the statement and the body of each table's insert. A body can be empty.
    pub fn inserts(&self) -> [(&'static str, &[u8]); 2] {
        [
            (INSERT_REPORTS, self.reports.bytes.as_slice()),
            (INSERT_TIMELINE, self.timeline.bytes.as_slice()),
        ]
    }

    pub fn count_as_written(&self) {
        counter!(WRITTEN, "part" => "samples").increment(self.reports.count);
        counter!(WRITTEN, "part" => "events").increment(self.timeline.count);
    }

    pub fn to_spool_record(&self) -> Vec<u8> {
        let mut record = Vec::new();
        record.put_unsigned(SPOOL_FORMAT);
        for table in [&self.reports, &self.timeline] {
            record.put_unsigned(table.count);
            record.put_bytes(&table.bytes);
        }
        record
    }

    /// Returns `None` if the record has an unknown format.
    pub fn add_spool_record(&mut self, record: &[u8]) -> Option<()> {
        let mut reader = Reader(record);
        reader.unsigned().filter(|format| *format == SPOOL_FORMAT)?;
        for table in [&mut self.reports, &mut self.timeline] {
            table.extend(reader.unsigned()?, reader.bytes()?);
        }
        Some(())
    }

    /// Visits the sequence of each row, with a hash of the row's other columns.
    pub(super) fn visit_sequences(&mut self, mut visit: impl FnMut(u64, &mut [u8; 8])) {
        self.reports.visit_sequences(measure_report, &mut visit);
        self.timeline.visit_sequences(measure_entry, &mut visit);
    }
}

impl TableRows {
    fn extend(&mut self, count: u64, bytes: &[u8]) {
        self.count += count;
        self.bytes.extend_from_slice(bytes);
    }

    fn visit_sequences(
        &mut self,
        measure: fn(&[u8]) -> Option<RowLayout>,
        visit: &mut dyn FnMut(u64, &mut [u8; 8]),
    ) {
        let mut rest = self.bytes.as_mut_slice();
        while let Some(layout) = measure(rest) {
            let (row, next) = rest.split_at_mut(layout.length);
            let (head, tail) = row.split_at_mut(layout.sequence_offset);
            if let Some((sequence, tail)) = tail.split_first_chunk_mut::<8>() {
                visit(xxh3_64_with_seed(tail, xxh3_64(head)), sequence);
            }
            rest = next;
        }
    }
}

struct RowLayout {
    sequence_offset: usize,
    length: usize,
}

fn measure_report(rows: &[u8]) -> Option<RowLayout> {
    let mut reader = Reader(rows);
    let _device = reader.bytes()?;
    let _times = reader.take(16)?;
    let sequence_offset = rows.len() - reader.0.len();

    let _sequence = reader.take(8)?;
    let _layout = reader.bytes()?;
    let readings = reader.size()?;
    reader.take(readings * 8)?;
    Some(RowLayout {
        sequence_offset,
        length: rows.len() - reader.0.len(),
    })
}

fn measure_entry(rows: &[u8]) -> Option<RowLayout> {
    let mut reader = Reader(rows);
    let _device = reader.bytes()?;
    let _key_and_times = reader.take(24)?;
    let sequence_offset = rows.len() - reader.0.len();

    let _sequence_and_kind = reader.take(10)?;
    for _ in 0..2 {
        let _state = reader.take(1)?;
        let _reason = reader.bytes()?;
        let _since = reader.take(8)?;
    }
    let _summary = reader.bytes()?;
    let _details = reader.bytes()?;
    Some(RowLayout {
        sequence_offset,
        length: rows.len() - reader.0.len(),
    })
}

fn put_position(out: &mut Vec<u8>, at: Timestamp, received: Timestamp, sequence: u64) {
    for number in [
        at.millis().min(TIME_MAX),
        received.millis().min(TIME_MAX),
        sequence,
    ] {
        out.extend_from_slice(&number.to_le_bytes());
    }
}

fn put_presence(out: &mut Vec<u8>, presence: Option<&PresenceSnapshot>) {
    let state =
        presence.and_then(|presence| STATES.iter().position(|state| *state == presence.state));
    out.put_size(state.map_or(0, |index| index + 1));
    put_text(
        out,
        presence.map_or("", |presence| presence.reason.as_str()),
    );
    out.extend_from_slice(
        &presence
            .map_or(0, |presence| presence.since.millis())
            .to_le_bytes(),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_spool_format_is_stable() {
        let mut readings = Readings::default();
        readings.push("t", 2.0).unwrap();
        let mut rows = Rows::default();
        rows.record(
            "a",
            Timestamp::from_millis(1),
            Timestamp::from_millis(2),
            3,
            &readings,
        );

        let record = rows.to_spool_record();
        let golden = "010126 0161 0100000000000000 0200000000000000 0300000000000000 02740a 010000000000000040 0000";
        assert_eq!(hex::encode(&record), golden.replace(' ', ""));

        let mut decoded = Rows::default();
        decoded.add_spool_record(&record).unwrap();
        assert_eq!(decoded, rows);
        assert_eq!(decoded.add_spool_record(&[2, 0, 0, 0, 0]), None);
    }
}
