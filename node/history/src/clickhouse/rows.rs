//! Encoded rows for the tables `reports` and `timeline`.

use metrics::counter;
use umbel_core::{streams::Readings, time::Timestamp};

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
}

impl TableRows {
    fn extend(&mut self, count: u64, bytes: &[u8]) {
        self.count += count;
        self.bytes.extend_from_slice(bytes);
    }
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
