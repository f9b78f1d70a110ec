//! Sinks: what people say of them, how they are doing, and what their servers refused.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use umbel_core::{
    ids::NodeId,
    sink::{self, State},
};
use utoipa::ToSchema;

use crate::time::Moment;

/// Where reports and messages go outside the cluster. A member that names types is for these only.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct SinkSpec {
    /// `kafka`, `postgres`, `webhook` or `mqtt`.
    #[schema(pattern = "^(kafka|postgres|webhook|mqtt)$")]
    r#type: String,
    /// A free-text description.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    description: String,
    /// Whether it only fills its spool.
    #[schema(required = false, default = false)]
    paused: bool,
    /// What each node keeps on its disk while the server is away.
    #[schema(required = false)]
    spool: SinkSpool,
    /// kafka, postgres, webhook: the streams whose reports it gets; `*` for all. A stream may also name the sink.
    #[schema(required = false, max_items = 64, example = json!(["telemetry"]))]
    streams: Vec<String>,
    /// kafka, webhook: filters of the messages that it gets as they were published.
    #[schema(required = false, max_items = 64)]
    topics: Vec<String>,
    /// postgres: `postgres://host:port/database`; webhook: `https://…`; mqtt: `mqtts://host:port`.
    #[schema(required = false)]
    url: String,
    /// Whether the connection has TLS; it has, unless the server is on the same machine.
    #[schema(required = false)]
    tls: bool,
    /// Who signed the server's certificate, as PEM; without it the system's authorities.
    #[schema(required = false)]
    ca: String,
    /// A client certificate, as PEM.
    #[schema(required = false)]
    certificate: String,
    /// Its private key, as PEM. Sealed, and shown as `set`.
    #[schema(required = false, format = Password)]
    key: String,
    /// kafka, postgres, mqtt: who logs in.
    #[schema(required = false)]
    username: String,
    /// kafka, postgres, mqtt: sealed, and shown as `set`.
    #[schema(required = false, format = Password)]
    password: String,
    /// kafka: where to ask for the cluster.
    #[schema(required = false, max_items = 64, example = json!(["kafka-1:9092"]))]
    brokers: Vec<String>,
    /// kafka: the topic. It is made if it is not there.
    #[schema(required = false, max_length = 249)]
    topic: String,
    /// kafka: partitions of a topic that is made.
    #[schema(required = false, minimum = 1, maximum = 1024, default = 6)]
    partitions: u16,
    /// kafka: its copies; without a number the broker chooses.
    #[schema(required = false, minimum = 1, maximum = 16)]
    replicas: u16,
    /// kafka: `PLAIN`, `SCRAM-SHA-256` or `SCRAM-SHA-512`.
    #[schema(required = false)]
    sasl: String,
    /// kafka: `umbel`, `cloudevents`, `f2-raw` or `f2-processed`; postgres: `umbel` or `f2-processed`.
    #[schema(required = false, default = "umbel")]
    format: String,
    /// With `f2-processed`: the numbers of devices and data points.
    #[schema(required = false)]
    ids: SinkIds,
    /// postgres: where the tables are.
    #[schema(required = false, default = "umbel", max_length = 63)]
    schema: String,
    /// postgres: how long rows stay; without it for ever.
    #[schema(required = false, example = "90d")]
    retention: String,
    /// postgres: when `TimescaleDB` compresses rows.
    #[schema(required = false, default = "7d")]
    compress_after: String,
    /// webhook: signs requests (Standard Webhooks). Sealed, and shown as `set`.
    #[schema(required = false, format = Password)]
    secret: String,
    /// webhook: the value of the header `Authorization`. Sealed, and shown as `set`.
    #[schema(required = false, format = Password)]
    authorization: String,
    /// webhook: how often a record is tried that the server fails on, before it is a dead letter.
    #[schema(required = false, minimum = 1, maximum = 100, default = 10)]
    attempts: u32,
    /// mqtt: how the ids of the connections begin.
    #[schema(required = false, max_length = 100)]
    client_id: String,
    /// mqtt: topics that go from here to there.
    #[schema(required = false, max_items = 64)]
    out: Vec<TopicMapping>,
    /// mqtt: topics that come from there.
    #[schema(required = false, max_items = 64)]
    r#in: Vec<TopicMapping>,
}

/// The bound of a spool.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
struct SinkSpool {
    /// From `1MiB` to `1TiB`.
    #[schema(required = false, default = "1GiB")]
    size: String,
    /// `drop_oldest` or `drop_newest`.
    #[schema(required = false, default = "drop_oldest")]
    when_full: String,
}

/// Numbers of the pipeline of F2 controllers. A name that is a whole number needs no entry.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
struct SinkIds {
    /// By device, or by `device/connector/component`.
    #[schema(required = false)]
    devices: BTreeMap<String, u32>,
    /// By metric, or by `stream/metric`.
    #[schema(required = false)]
    datapoints: BTreeMap<String, u32>,
}

/// Topics of one broker, and what they are called at the other.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
struct TopicMapping {
    /// Which topics, as their own broker calls them.
    filter: String,
    /// Taken off their beginning.
    #[schema(required = false)]
    strip: String,
    /// Put in its place.
    #[schema(required = false)]
    prefix: String,
}

/// Whether a sink delivers: the worst that a node says.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum SinkState {
    Ok,
    Starting,
    Paused,
    Failing,
}

/// How a sink is doing, summed over the nodes. Counts of what happened begin at the start of each node.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct SinkStatus {
    state: SinkState,
    /// Records in the spools.
    waiting: u64,
    /// Their bytes.
    waiting_bytes: u64,
    /// What the spools may hold.
    spool_bytes_max: u64,
    /// How long the oldest of them has waited.
    lag_seconds: f64,
    /// Records that the server took.
    delivered: u64,
    /// Messages that came in over a bridge.
    received: u64,
    /// Tries that failed.
    retries: u64,
    /// Records that were lost: no room, or damage.
    dropped: u64,
    /// Records that were left out by rule: expired, or nothing in the sink's format.
    skipped: u64,
    /// Records that the server refused, and that are kept.
    dead_letters: u64,
    /// What went wrong last, even if it is over.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_error: Option<SinkError>,
    /// Nodes that did not answer, and are not counted.
    missing_nodes: Vec<u64>,
}

/// A description of the failure.
#[derive(Debug, Serialize, ToSchema)]
struct SinkError {
    at: Moment,
    node: u64,
    detail: String,
}

impl SinkStatus {
    pub(crate) fn new(status: sink::Status, missing: &[NodeId]) -> Self {
        Self {
            state: match status.state {
                State::Ok => SinkState::Ok,
                State::Starting => SinkState::Starting,
                State::Paused => SinkState::Paused,
                State::Failing => SinkState::Failing,
            },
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

/// A record that the server of a sink did not take.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct DeadLetter {
    /// The id that it has in every delivery.
    id: String,
    /// The node that keeps it.
    node: u64,
    /// When it was given up.
    at: Moment,
    /// The reason.
    reason: String,
    /// The person that the event is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    device: Option<String>,
    /// Where it was published.
    topic: String,
    /// The stream of a report.
    #[serde(skip_serializing_if = "Option::is_none")]
    stream: Option<String>,
    /// The first 2 KiB of the record in the format `umbel`.
    payload: String,
}

impl From<sink::DeadLetter> for DeadLetter {
    fn from(letter: sink::DeadLetter) -> Self {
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

/// How many dead letters something was done to.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct DeadLetterCount {
    /// Of the nodes that answered.
    pub(crate) count: u64,
    /// Nodes that did not.
    pub(crate) missing_nodes: Vec<u64>,
}
