//! API representation of metric history, past presence and timelines.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Value, json};
use umbel_core::device::Presence;
use umbel_history::{Entry, Event, PresenceSnapshot, Sample, Summary};
use umbel_services::{devices::State, history::Gaps, time::Moment};
use utoipa::ToSchema;

/// The average, minimum, maximum and count of some samples.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
#[schema(as = MetricAggregate)]
pub(crate) struct Aggregate {
    /// The average.
    pub(crate) avg: f64,
    /// The minimum.
    pub(crate) min: f64,
    /// The maximum.
    pub(crate) max: f64,
    /// Number of samples.
    pub(crate) count: u64,
}

impl From<Summary> for Aggregate {
    fn from(summary: Summary) -> Self {
        Self {
            avg: summary.average(),
            min: summary.min,
            max: summary.max,
            count: summary.count,
        }
    }
}

/// The aggregate of one step, or a single sample.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = HistoryPoint)]
pub(crate) struct Point {
    /// The start of the step, or the time of the sample.
    pub(crate) at: Moment,
    #[serde(flatten)]
    pub(crate) aggregate: Aggregate,
    /// For a single sample: the value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<f64>,
    /// For a single sample: when it was received.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) received_at: Option<Moment>,
}

impl From<&Sample> for Point {
    fn from(sample: &Sample) -> Self {
        Self {
            at: sample.position.at.into(),
            aggregate: Aggregate {
                avg: sample.value,
                min: sample.value,
                max: sample.value,
                count: 1,
            },
            value: Some(sample.value),
            received_at: Some(sample.position.received.into()),
        }
    }
}

/// The time series of one metric.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = MetricHistory)]
pub(crate) struct Series {
    /// The metric name.
    pub(crate) metric: String,
    /// The start, aligned to a step.
    pub(crate) from: Moment,
    /// The end, exclusive.
    pub(crate) to: Moment,
    /// The length of a step. Null for single samples.
    pub(crate) step_seconds: Option<u64>,
    /// Number of devices that the filter selected, if a filter was used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) devices: Option<usize>,
    /// The points, oldest first. Steps without samples are omitted.
    pub(crate) points: Vec<Point>,
    /// The `cursor` of the next page of single samples.
    pub(crate) next: Option<String>,
    #[serde(flatten)]
    pub(crate) gaps: Gaps,
}

/// A metric that has samples.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = HistoryMetric)]
pub(crate) struct Metric {
    /// The metric name.
    pub(crate) name: String,
    /// The unit, from `units` of a stream. Omitted if no stream sets it, or if streams disagree.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) unit: Option<String>,
    #[serde(flatten)]
    pub(crate) aggregate: Aggregate,
}

/// The metrics that have samples in a time range.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = HistoryMetrics)]
pub(crate) struct Metrics {
    /// Sorted by name.
    pub(crate) items: Vec<Metric>,
    #[serde(flatten)]
    pub(crate) gaps: Gaps,
}

/// An entry in the timeline of a device.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct TimelineEntry {
    /// The time of the entry. For an event, this is the device's time if the message has one.
    at: Moment,
    /// When the cluster received the information.
    received_at: Moment,
    /// `presence`, `configuration`, `execution`, `error`, `registry` or `event`.
    kind: &'static str,
    /// A one-line summary in plain text.
    summary: String,
    /// The details in machine-readable form.
    #[schema(value_type = Object)]
    details: Box<serde_json::value::RawValue>,
}

impl From<Entry> for TimelineEntry {
    fn from(entry: Entry) -> Self {
        let kind = entry.event.kind().as_str();
        let (summary, details) = match entry.event {
            Event::Presence { before, after } => {
                let (summary, details) = change(before.as_ref(), after.as_ref());
                (summary, details.to_string())
            },
            Event::Note {
                summary, details, ..
            } => (summary, details),
        };
        Self {
            at: entry.at.into(),
            received_at: entry.received.into(),
            kind,
            summary,
            details: serde_json::value::RawValue::from_string(details).unwrap_or_default(),
        }
    }
}

fn change(before: Option<&PresenceSnapshot>, after: Option<&PresenceSnapshot>) -> (String, Value) {
    let previous = before.map(|before| before.state.as_str());
    match after {
        None => ("deleted".to_owned(), json!({ "previous": previous })),
        Some(after) if after.state == Presence::Never => ("registered".to_owned(), json!({})),
        Some(PresenceSnapshot { state, reason, .. }) => {
            let state = state.as_str();
            let details = json!({ "state": state, "reason": reason, "previous": previous });
            (format!("{state}: {reason}"), details)
        },
    }
}

/// A page of a timeline.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Timeline {
    /// Newest first.
    pub(crate) items: Vec<TimelineEntry>,
    /// The `cursor` of the next page.
    pub(crate) next: Option<String>,
    #[serde(flatten)]
    pub(crate) gaps: Gaps,
}

/// The presence of a device at a past time.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct PastState {
    /// The device ID.
    id: String,
    /// The state. Null if the device did not exist, or if the history does not go back that far.
    state: Option<State>,
    /// The reason.
    reason: Option<String>,
    /// When the state began.
    since: Option<Moment>,
}

impl PastState {
    pub(crate) fn new(id: &str, snapshot: Option<PresenceSnapshot>) -> Self {
        Self {
            id: id.to_owned(),
            state: snapshot.as_ref().map(|snapshot| snapshot.state.into()),
            since: snapshot.as_ref().map(|snapshot| snapshot.since.into()),
            reason: snapshot.map(|snapshot| snapshot.reason),
        }
    }
}

/// The past presence of one device.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct PastDevice {
    /// The timestamp.
    pub(crate) at: Moment,
    #[serde(flatten)]
    pub(crate) device: PastState,
    #[serde(flatten)]
    pub(crate) gaps: Gaps,
}

/// The past presence of several devices.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct PastDevices {
    /// The timestamp.
    pub(crate) at: Moment,
    /// Sorted by ID.
    pub(crate) items: Vec<PastState>,
    /// The `cursor` of the next page.
    pub(crate) next: Option<String>,
    #[serde(flatten)]
    pub(crate) gaps: Gaps,
}

/// The outage counts of one step.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct OutagePoint {
    /// The start of the step.
    pub(crate) at: Moment,
    /// Number of devices that were offline at the start of the step.
    pub(crate) offline: u64,
    /// Number of times that a device went offline during the step.
    pub(crate) went_offline: u64,
    /// Number of times that a device came back online during the step.
    pub(crate) came_back: u64,
}

/// Outage counts over time.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Outages {
    /// The start, aligned to a step.
    pub(crate) from: Moment,
    /// The end, exclusive.
    pub(crate) to: Moment,
    /// The length of a step.
    pub(crate) step_seconds: u64,
    /// One point for each step that has started.
    pub(crate) points: Vec<OutagePoint>,
    #[serde(flatten)]
    pub(crate) gaps: Gaps,
}

/// A heartbeat.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct PastHeartbeat {
    /// The time of receipt.
    pub(crate) at: Moment,
    /// The metrics of the heartbeat.
    pub(crate) metrics: BTreeMap<String, f64>,
    /// The `status` of the last non-empty heartbeat up to this one. Omitted if it had none, or if the timeline no longer has it.
    #[serde(skip_serializing_if = "Value::is_null")]
    #[schema(required = false)]
    pub(crate) status: Value,
    /// The `errors` of the same heartbeat. Omitted like `status`, and if the list was empty.
    #[serde(skip_serializing_if = "Value::is_null")]
    #[schema(required = false)]
    pub(crate) errors: Value,
}

/// A page of heartbeats. It can be empty and still have a `next` cursor.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct PastHeartbeats {
    /// Oldest first.
    pub(crate) items: Vec<PastHeartbeat>,
    /// The `cursor` of the next page.
    pub(crate) next: Option<String>,
    #[serde(flatten)]
    pub(crate) gaps: Gaps,
}

/// The heartbeat statistics of a device for one day.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct HeartbeatDay {
    /// The date in the requested `time_zone`, such as `2026-11-20`.
    pub(crate) date: String,
    /// Number of heartbeats received.
    pub(crate) heartbeats: u64,
    /// All metrics of the device on that day.
    pub(crate) metrics: BTreeMap<String, Aggregate>,
}

/// The days on which a device sent heartbeats.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct HeartbeatDays {
    /// Oldest first.
    pub(crate) items: Vec<HeartbeatDay>,
    #[serde(flatten)]
    pub(crate) gaps: Gaps,
}
