//! What devices measured, and what happened to them.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::{Value, json};
use umbel_core::device::Presence;
use umbel_history::{Entry, Event, Sample, Standing, Summary};
use utoipa::ToSchema;

use super::State;
use crate::time::Moment;

/// What an answer lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = HistoryGaps)]
pub(crate) struct Gaps {
    /// Nodes that did not answer. What they hold is not in this answer.
    pub(crate) missing_nodes: BTreeSet<u64>,
    /// Nodes that could not read all of their files; their logs say which.
    pub(crate) damaged_nodes: BTreeSet<u64>,
    /// There, and `true`, if a device has too many different metrics: some are left out, and can be asked for by name.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub(crate) truncated: bool,
}

impl Gaps {
    pub(crate) fn is_empty(&self) -> bool {
        self.missing_nodes.is_empty() && self.damaged_nodes.is_empty() && !self.truncated
    }
}

/// Some samples in four numbers.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
#[schema(as = MetricAggregate)]
pub(crate) struct Aggregate {
    /// Their average.
    pub(crate) avg: f64,
    /// The least.
    pub(crate) min: f64,
    /// The greatest.
    pub(crate) max: f64,
    /// How many there are.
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

/// The samples of one step, or one sample.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = HistoryPoint)]
pub(crate) struct Point {
    /// The beginning of the step, or the time of the sample.
    pub(crate) at: Moment,
    #[serde(flatten)]
    pub(crate) aggregate: Aggregate,
    /// Of one sample: its value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<f64>,
    /// Of one sample: when it came.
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

/// One metric over time.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = MetricHistory)]
pub(crate) struct Series {
    /// Its name.
    pub(crate) metric: String,
    /// The beginning, at a whole step.
    pub(crate) from: Moment,
    /// The end, which is not included.
    pub(crate) to: Moment,
    /// The length of a step; null for single samples.
    pub(crate) step_seconds: Option<u64>,
    /// How many devices were asked for, if they were chosen by a filter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) devices: Option<usize>,
    /// In the order of time. Steps without samples are left out.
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
    /// Its name.
    pub(crate) name: String,
    #[serde(flatten)]
    pub(crate) aggregate: Aggregate,
}

/// The metrics that have samples in some time.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = HistoryMetrics)]
pub(crate) struct Metrics {
    /// In the order of their names.
    pub(crate) items: Vec<Metric>,
    #[serde(flatten)]
    pub(crate) gaps: Gaps,
}

/// Something that happened to a device.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct TimelineEntry {
    /// When; for an event by the clock of the device, if its message says so.
    at: Moment,
    /// When the cluster learned of it.
    received_at: Moment,
    /// `presence`, `configuration`, `execution`, `error`, `registry` or `event`.
    kind: &'static str,
    /// One line of plain text.
    summary: String,
    /// The same for programs.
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

fn change(before: Option<&Standing>, after: Option<&Standing>) -> (String, Value) {
    let previous = before.map(|before| before.state.as_str());
    match after {
        None => ("deleted".to_owned(), json!({ "previous": previous })),
        Some(after) if after.state == Presence::Never => ("registered".to_owned(), json!({})),
        Some(Standing { state, reason, .. }) => {
            let state = state.as_str();
            let details = json!({ "state": state, "reason": reason, "previous": previous });
            (format!("{state}: {reason}"), details)
        },
    }
}

/// A page of a timeline.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Timeline {
    /// The latest first.
    pub(crate) items: Vec<TimelineEntry>,
    /// The `cursor` of the next page.
    pub(crate) next: Option<String>,
    #[serde(flatten)]
    pub(crate) gaps: Gaps,
}

/// A device at some time.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct PastState {
    /// Which.
    id: String,
    /// Null if it did not exist, or the history does not reach so far.
    state: Option<State>,
    /// Why.
    reason: Option<String>,
    /// Since when.
    since: Option<Moment>,
}

impl PastState {
    pub(crate) fn new(id: &str, standing: Option<Standing>) -> Self {
        Self {
            id: id.to_owned(),
            state: standing.as_ref().map(|standing| standing.state.into()),
            since: standing.as_ref().map(|standing| standing.since.into()),
            reason: standing.map(|standing| standing.reason),
        }
    }
}

/// How one device was.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct PastDevice {
    /// When.
    pub(crate) at: Moment,
    #[serde(flatten)]
    pub(crate) device: PastState,
    #[serde(flatten)]
    pub(crate) gaps: Gaps,
}

/// How some devices were.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct PastDevices {
    /// When.
    pub(crate) at: Moment,
    /// In id order.
    pub(crate) items: Vec<PastState>,
    /// The `cursor` of the next page.
    pub(crate) next: Option<String>,
    #[serde(flatten)]
    pub(crate) gaps: Gaps,
}

/// Devices that were offline, in one step of time.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct OutagePoint {
    /// The beginning of the step.
    pub(crate) at: Moment,
    /// How many were offline at that moment.
    pub(crate) offline: u64,
    /// How often one went offline during the step.
    pub(crate) went_offline: u64,
    /// How often one came back.
    pub(crate) came_back: u64,
}

/// Devices that were offline, over time.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Outages {
    /// The beginning, at a whole step.
    pub(crate) from: Moment,
    /// The end, which is not included.
    pub(crate) to: Moment,
    /// The length of a step.
    pub(crate) step_seconds: u64,
    /// One for each step that has begun.
    pub(crate) points: Vec<OutagePoint>,
    #[serde(flatten)]
    pub(crate) gaps: Gaps,
}

/// A heartbeat.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct PastHeartbeat {
    /// When it came.
    pub(crate) at: Moment,
    /// Its numbers.
    pub(crate) metrics: BTreeMap<String, f64>,
}

/// A page of heartbeats. It may be empty and still have a `next`.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct PastHeartbeats {
    /// The oldest first.
    pub(crate) items: Vec<PastHeartbeat>,
    /// The `cursor` of the next page.
    pub(crate) next: Option<String>,
    #[serde(flatten)]
    pub(crate) gaps: Gaps,
}

/// One day of a device.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct HeartbeatDay {
    /// Like `2026-11-20`, in UTC.
    pub(crate) date: String,
    /// How many heartbeats came.
    pub(crate) heartbeats: u64,
    /// All metrics of the device on that day.
    pub(crate) metrics: BTreeMap<String, Aggregate>,
}

/// The days on which a device sent heartbeats.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct HeartbeatDays {
    /// The oldest first.
    pub(crate) items: Vec<HeartbeatDay>,
    #[serde(flatten)]
    pub(crate) gaps: Gaps,
}
