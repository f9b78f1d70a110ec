//! What a message of a device says, once it is decoded.
//!
//! These values travel between nodes, so a field is only ever added at the end.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{ids::DeviceId, time::Timestamp};

/// Most readings of one report.
pub const READINGS_MAX: usize = 128;

/// Most bytes of the name of a metric.
pub const METRIC_BYTES_MAX: usize = 128;

/// Most bytes of the data of an event.
pub const EVENT_BYTES_MAX: usize = 16 << 10;

/// Ends each name in [`Readings::layout`]. No name holds a control character.
pub(super) const END: char = '\n';

/// What one device measured at one time. A message yields several if it carries several times.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Whose values these are; not always the client that published them.
    pub device: DeviceId,
    /// The stream that decoded it.
    pub stream: Arc<str>,
    /// When it was measured: by the device's clock if the message says so, else as `received_at`.
    pub at: Timestamp,
    /// When the cluster received it.
    pub received_at: Timestamp,
    /// The numbers. May be empty if there is an event, or if it is a heartbeat.
    pub readings: Readings,
    /// What happened, if the stream makes events.
    pub event: Option<Box<Event>>,
}

impl Report {
    /// What it takes in memory, about.
    pub fn bytes(&self) -> usize {
        let Readings { names, values } = &self.readings;
        let event = self.event.as_ref();
        size_of::<Self>()
            + self.device.as_str().len()
            + names.capacity()
            + values.capacity() * size_of::<f64>()
            + event.map_or(0, |event| event.kind.len() + event.data.len())
    }
}

/// Something that happened at a device, such as an opened door.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// What kind of thing, in the words of the stream or the device. Bounded as the name of a metric.
    pub kind: String,
    /// Valid JSON.
    pub data: String,
}

/// Why a reading is not taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ReadingError {
    /// See [`READINGS_MAX`].
    #[error("a report can have at most {READINGS_MAX} metrics")]
    TooMany,
    /// See [`METRIC_BYTES_MAX`].
    #[error("a metric name must have 1 to {METRIC_BYTES_MAX} bytes and no control characters")]
    Name,
    /// Infinite, or not a number.
    #[error("the value is not a finite number")]
    NotFinite,
}

/// Finite numbers with distinct names, in the order of the message. Two allocations, however many there are.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Readings {
    names: String,
    values: Vec<f64>,
}

/// No value is NaN.
impl Eq for Readings {}

impl Readings {
    /// With room for what a JSON text of so many bytes usually holds.
    pub(super) fn for_text(bytes: usize) -> Self {
        let bytes = bytes.min(1024);
        Self {
            names: String::with_capacity(bytes * 3 / 4),
            values: Vec::with_capacity(bytes / 16),
        }
    }

    /// Adds a reading. If the name is there already, the later value stays.
    pub fn push(&mut self, name: &str, value: f64) -> Result<(), ReadingError> {
        // First, so that the rest of a payload with thousands of numbers costs no search.
        if self.values.len() >= READINGS_MAX {
            return Err(ReadingError::TooMany);
        }
        if !is_metric_name(name) {
            return Err(ReadingError::Name);
        }
        if !value.is_finite() {
            return Err(ReadingError::NotFinite);
        }
        if let Some(before) = position(&self.names, name).and_then(|at| self.values.get_mut(at)) {
            *before = value;
            return Ok(());
        }
        self.names.push_str(name);
        self.names.push(END);
        self.values.push(value);
        Ok(())
    }

    /// Names and values.
    pub fn iter(&self) -> impl Iterator<Item = (&str, f64)> {
        names(&self.names).zip(self.values.iter().copied())
    }

    /// The value of one metric.
    pub fn get(&self, name: &str) -> Option<f64> {
        self.values.get(position(&self.names, name)?).copied()
    }

    /// All names as one text. A device mostly sends what it sent before, which one comparison of this tells.
    pub fn layout(&self) -> &str {
        &self.names
    }

    /// The values, in the order of the names.
    pub fn values(&self) -> &[f64] {
        &self.values
    }

    /// How many there are.
    pub const fn len(&self) -> usize {
        self.values.len()
    }

    /// Whether there are none.
    pub const fn is_empty(&self) -> bool {
        self.values.is_empty()
    }
}

/// Whether a metric, or a kind of event, may be called so.
pub fn is_metric_name(name: &str) -> bool {
    (1..=METRIC_BYTES_MAX).contains(&name.len())
        && !name.bytes().any(|byte| byte.is_ascii_control())
}

/// The names of a [layout](Readings::layout).
pub(super) fn names(layout: &str) -> impl Iterator<Item = &str> {
    layout.split_terminator(END)
}

/// Which name of a layout this is.
pub(super) fn position(layout: &str, name: &str) -> Option<usize> {
    // Much quicker than taking it apart, and for a name that is new it is all.
    if !layout.contains(name) {
        return None;
    }
    names(layout).position(|known| known == name)
}
