//! Streams: from what a device publishes to named numbers and events.
//!
//! A [`Stream`] says which messages it takes and whose they are ([`Stream::take`]); its [`Decoder`] knows only payloads. What
//! comes out are [`Report`]s, of which the device's owner keeps the [`LatestValues`]. The spec that people write is read in
//! `catalog/stream.rs`. Queues, counters and other nodes are not known here.

mod decoder;
mod definition;
mod error;
mod frame;
mod json;
mod latest;
mod pattern;
mod ports;
mod repair;
mod report;
mod scale;
mod senml;
pub(crate) mod spec;
mod status;
#[cfg(test)]
mod tests;
mod time;
#[cfg(test)]
mod tolerance_tests;

pub use decoder::{Decoder, REPORTS_MAX, Sample};
pub use definition::{
    Author, Decoded, F2_SENSORS, HEARTBEATS, STREAM_PREFIX, Stream, TELEMETRY, basic_ingest,
};
pub use error::DecodeError;
pub use latest::{Latest, LatestValues, Layouts, METRICS_MAX};
pub use ports::{HistoryPort, Offer, RowIds, SinkPort, Spooled};
pub use repair::repair_payload;
pub use report::{
    EVENT_BYTES_MAX, Event, METRIC_BYTES_MAX, READINGS_MAX, ReadingError, Readings, Report,
    is_metric_name,
};
pub use status::{Failure, Status};

pub(crate) use decoder::{Format, trimmed};
pub(crate) use definition::{named, sender};
pub(crate) use frame::{ByteOrder, Encoding, FrameField, NumberType};
pub(crate) use json::{Capture, EventKind, Selection};
pub(crate) use pattern::Pattern;
pub(crate) use repair::{repair_json, text as payload_text};
pub(crate) use scale::{Scale, spelled};
pub(crate) use senml::BaseName;
pub(crate) use time::plausible;
