//! Streams: from what a device publishes to named numbers and events.

mod ports;
mod report;

pub use ports::{HistoryPort, Offer, SinkPort, Spooled};
pub use report::{
    Event, METRIC_BYTES_MAX, READINGS_MAX, ReadingError, Readings, Report, is_metric_name,
};
