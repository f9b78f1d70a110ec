//! Streams decode device messages into metrics and events.
//!
//! A [`Stream`] selects messages and attributes them to devices ([`Stream::decode_message`]). Its
//! [`Decoder`] sees only payloads. The output is [`Report`]s, from which the shard owner maintains
//! each device's [`LatestValues`]. The spec is parsed in `catalog/stream.rs`. Queues, counters and
//! forwarding between nodes are handled elsewhere.

mod decoder;
mod definition;
mod erasure;
mod error;
mod frame;
mod json;
mod latest;
mod latest_states;
mod pattern;
mod ports;
mod provenance;
mod repair;
mod report;
mod scale;
mod scrub;
mod senml;
pub(crate) mod spec;
mod states;
mod status;
#[cfg(test)]
mod tests;
mod time;
#[cfg(test)]
mod tolerance_tests;

pub use decoder::{Decoder, REPORTS_MAX, Sample};
pub use definition::{
    Author, Decoded, F2_SENSORS, FieldSampler, HEARTBEATS, STREAM_PREFIX, Stream, TELEMETRY,
    earliest_timestamp, parse_basic_ingest,
};
pub use erasure::{Erasure, ErasureLog, ErasurePage, ErasureProgress};
pub use error::DecodeError;
pub use latest::{Latest, LatestValues, Layouts, METRICS_MAX, SavedValues};
pub use latest_states::{DISTINCT_VALUES_MAX, LatestState, LatestStates, StateOutcome};
pub use ports::{
    HistoryPort, NotStored, OnStored, RowIds, SequencedReport, SinkPort, SpoolFuture, SpoolRetry,
    StreamOutput, join_spools,
};
pub use provenance::{Provenance, Publisher};
pub use repair::repair_payload;
pub use report::{
    EVENT_BYTES_MAX, Event, METRIC_BYTES_MAX, READINGS_MAX, ReadingError, Readings, Report,
    is_metric_name, unwrapped_name,
};
pub use scrub::{ScrubProgress, ScrubStep};
pub use states::{STATE_BYTES_MAX, STATES_MAX, StatePolicy, StateValue, States, UnstoredField};
pub use status::{Failure, Status};

pub(crate) use decoder::{Format, prefix_readings, trim_payload};
pub(crate) use definition::{authorize_topic_device, resolve_payload_device, resolve_sender};
pub(crate) use frame::{ByteOrder, Encoding, FrameField, NumberType};
pub(crate) use json::{Capture, EventKind, PointerTree};
pub(crate) use pattern::Pattern;
pub(crate) use provenance::{FixedFields, LevelSet, device_level};
pub(crate) use repair::{repair_json, text as payload_text};
pub(crate) use scale::{Scale, parse_number_or_bool};
pub(crate) use senml::BaseName;
pub(crate) use spec::read_metric_names;
pub(crate) use states::{StateKind, StateSelection, StatesByType};
pub(crate) use time::{parse_timestamp, plausible_time};
