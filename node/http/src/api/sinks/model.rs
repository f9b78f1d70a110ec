//! API representation of sinks: status and dead letters.

use serde::Serialize;
use umbel_core::{
    ids::NodeId,
    sinks::{self, State},
};
use umbel_services::time::Moment;
use utoipa::ToSchema;

/// The delivery state of a sink: the worst state that any node reports.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum SinkState {
    Ok,
    Starting,
    Paused,
    Failing,
}

/// The status of a sink, summed over all nodes. Each node counts from its own start.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct SinkStatus {
    state: SinkState,
    /// Set if the sink has no input. `state` describes only its connection.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
    /// Number of records in the spools.
    waiting: u64,
    /// The size of those records in bytes.
    waiting_bytes: u64,
    /// The capacity of the spools in bytes.
    spool_bytes_max: u64,
    /// How long the oldest record has waited.
    lag_seconds: f64,
    /// Number of records that the destination accepted.
    delivered: u64,
    /// Number of messages received over an MQTT bridge.
    received: u64,
    /// Number of failed attempts.
    retries: u64,
    /// Number of records lost because a spool was full or damaged.
    dropped: u64,
    /// Number of records skipped because they expired or have no content in the sink's format.
    skipped: u64,
    /// Number of stored records that the destination rejected.
    dead_letters: u64,
    /// The most recent error, even if the sink has recovered.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_error: Option<SinkError>,
    /// Nodes that did not respond. Their counts are missing.
    missing_nodes: Vec<u64>,
}

/// An error of a sink.
#[derive(Debug, Serialize, ToSchema)]
struct SinkError {
    at: Moment,
    node: u64,
    detail: String,
}

impl SinkStatus {
    pub(crate) fn new(status: sinks::Status, missing: &[NodeId], warning: Option<String>) -> Self {
        Self {
            state: match status.state {
                State::Ok => SinkState::Ok,
                State::Starting => SinkState::Starting,
                State::Paused => SinkState::Paused,
                State::Failing => SinkState::Failing,
            },
            warning,
            waiting: status.waiting,
            waiting_bytes: status.waiting_bytes,
            spool_bytes_max: status.spool_bytes_max,
            lag_seconds: status.lag.as_secs_f64(),
            delivered: status.delivered,
            received: status.received,
            retries: status.retries,
            dropped: status.dropped,
            skipped: status.skipped,
            dead_letters: status.dead_letters,
            last_error: status.last_error.map(|error| SinkError {
                at: error.at.into(),
                node: error.node.0,
                detail: error.detail,
            }),
            missing_nodes: missing.iter().map(|node| node.0).collect(),
        }
    }
}

/// A record that the destination of a sink rejected.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct DeadLetter {
    /// The record ID, which is the same in every delivery attempt.
    id: String,
    /// The node that stores the record.
    node: u64,
    /// When the sink gave up on the record.
    at: Moment,
    /// The reason.
    reason: String,
    /// The device that the record is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    device: Option<String>,
    /// The topic that the message was published to.
    topic: String,
    /// The stream, if the record is a report.
    #[serde(skip_serializing_if = "Option::is_none")]
    stream: Option<String>,
    /// The first 2 KiB of the record in the format `umbel`.
    payload: String,
}

impl From<sinks::DeadLetter> for DeadLetter {
    fn from(letter: sinks::DeadLetter) -> Self {
        Self {
            id: letter.id,
            node: letter.node.0,
            at: letter.at.into(),
            reason: letter.reason,
            device: letter.device,
            topic: letter.topic,
            stream: letter.stream,
            payload: letter.payload,
        }
    }
}

/// The oldest dead letters of a sink.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct DeadLetters {
    /// Oldest first.
    pub(crate) items: Vec<DeadLetter>,
    /// Nodes that did not respond.
    pub(crate) missing_nodes: Vec<u64>,
}

/// The number of dead letters that an operation affected.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct DeadLetterCount {
    /// The total over the nodes that responded.
    pub(crate) count: u64,
    /// Nodes that did not respond.
    pub(crate) missing_nodes: Vec<u64>,
}
