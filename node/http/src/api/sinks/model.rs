//! API representation of sinks: spec, status and dead letters.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use umbel_core::{
    ids::NodeId,
    sinks::{self, State},
};
use umbel_services::time::Moment;
use utoipa::ToSchema;

/// An external destination for reports and messages. If the description of a field names sink types, it applies only to those.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct SinkSpec {
    /// `kafka`, `postgres`, `webhook`, `mqtt`, `lambda` or `sqs`.
    #[schema(pattern = "^(kafka|postgres|webhook|mqtt|lambda|sqs)$")]
    r#type: String,
    /// A free-text description.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    description: String,
    /// Whether delivery is paused. A paused sink still fills its spool.
    #[schema(required = false, default = false)]
    paused: bool,
    /// The disk buffer that each node fills while the destination is unavailable.
    #[schema(required = false)]
    spool: SinkSpool,
    /// For `kafka`, `postgres` and `webhook`: the streams whose reports the sink receives, or `*` for all. A stream can also name
    /// the sink.
    #[schema(required = false, max_items = 64, example = json!(["telemetry"]))]
    streams: Vec<String>,
    /// For `kafka` and `webhook`: topic filters for the messages to forward unchanged.
    #[schema(required = false, max_items = 64)]
    topics: Vec<String>,
    /// For `postgres`: `postgres://host:port/database`. For `webhook`: `https://…`. For `mqtt`: `mqtts://host:port`.
    /// For `lambda` and `sqs`: an endpoint that replaces the one of the region.
    #[schema(required = false)]
    url: String,
    /// Whether to use TLS. Default: true, unless the server is on the same machine.
    #[schema(required = false)]
    tls: bool,
    /// The CA certificate that verifies the server, as PEM. Default: the system's root CAs.
    #[schema(required = false)]
    ca: String,
    /// A client certificate, as PEM.
    #[schema(required = false)]
    certificate: String,
    /// The private key of the client certificate, as PEM. Stored encrypted and shown as `set`.
    #[schema(required = false, format = Password)]
    key: String,
    /// For `kafka`, `postgres` and `mqtt`: the user name.
    #[schema(required = false)]
    username: String,
    /// For `kafka`, `postgres` and `mqtt`: the password. Stored encrypted and shown as `set`.
    #[schema(required = false, format = Password)]
    password: String,
    /// For `kafka`: the bootstrap brokers.
    #[schema(required = false, max_items = 64, example = json!(["kafka-1:9092"]))]
    brokers: Vec<String>,
    /// For `kafka`: the topic. Umbel creates it if it does not exist.
    #[schema(required = false, max_length = 249)]
    topic: String,
    /// For `kafka`: the number of partitions of a new topic.
    #[schema(required = false, minimum = 1, maximum = 1024, default = 6)]
    partitions: u16,
    /// For `kafka`: the replication factor of a new topic. Default: the broker's setting.
    #[schema(required = false, minimum = 1, maximum = 16)]
    replicas: u16,
    /// For `kafka`: `PLAIN`, `SCRAM-SHA-256` or `SCRAM-SHA-512`.
    #[schema(required = false)]
    sasl: String,
    /// For `kafka`: `none`, `gzip`, `snappy` or `lz4`. Default: `lz4`, or `gzip` with an F2 format.
    #[schema(required = false)]
    compression: String,
    /// For `kafka`: `umbel` (default), `cloudevents`, `plain`, `f2-raw` or `f2-processed`. For `postgres`: `umbel` (default) or
    /// `f2-processed`. For `webhook`: `plain` posts the payload without an envelope.
    #[schema(required = false)]
    format: String,
    /// For the format `f2-processed`: the numeric IDs of devices and data points.
    #[schema(required = false)]
    ids: SinkIds,
    /// For `postgres`: the schema that contains the tables.
    #[schema(required = false, default = "umbel", max_length = 63)]
    schema: String,
    /// For `postgres`: how long to keep rows. Default: forever.
    #[schema(required = false, example = "90d")]
    retention: String,
    /// For `postgres`: the age at which `TimescaleDB` compresses rows.
    #[schema(required = false, default = "7d")]
    compress_after: String,
    /// For `webhook`: the key that signs requests (Standard Webhooks). Stored encrypted and shown as `set`.
    #[schema(required = false, format = Password)]
    secret: String,
    /// For `webhook`: the value of the `Authorization` header. Stored encrypted and shown as `set`.
    #[schema(required = false, format = Password)]
    authorization: String,
    /// For `webhook`, `lambda` and `sqs`: the number of attempts for a record that the server fails on, before it becomes a dead letter.
    #[schema(required = false, minimum = 1, maximum = 100, default = 10)]
    attempts: u32,
    /// For `lambda` and `sqs`: the AWS region.
    #[schema(required = false, example = "eu-central-1")]
    region: String,
    /// For `lambda` and `sqs`: the ID of the AWS access key.
    #[schema(required = false)]
    access_key_id: String,
    /// For `lambda` and `sqs`: the secret of the access key. Stored encrypted and shown as `set`.
    #[schema(required = false, format = Password)]
    secret_access_key: String,
    /// For `lambda` and `sqs`: the token of temporary credentials. Stored encrypted and shown as `set`.
    #[schema(required = false, format = Password)]
    session_token: String,
    /// For `lambda`: the name or ARN of the only function. For `sqs`: the URL of the only queue. Default: each rule action names one.
    #[schema(required = false)]
    resource: String,
    /// For `mqtt`: `5` (default) or `3.1.1`.
    #[schema(required = false)]
    mqtt_version: String,
    /// For `mqtt`: the prefix of the client IDs.
    #[schema(required = false, max_length = 100)]
    client_id: String,
    /// For `mqtt`: the topics to forward to the remote broker.
    #[schema(required = false, max_items = 64)]
    out: Vec<TopicMapping>,
    /// For `mqtt`: the topics to receive from the remote broker.
    #[schema(required = false, max_items = 64)]
    r#in: Vec<TopicMapping>,
}

/// The size limit of a spool.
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

/// The numeric IDs for the F2 controller pipeline. A name that is an integer needs no entry.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
struct SinkIds {
    /// IDs by device, or by `device/connector/component`.
    #[schema(required = false)]
    devices: BTreeMap<String, u32>,
    /// IDs by metric, or by `stream/metric`.
    #[schema(required = false)]
    datapoints: BTreeMap<String, u32>,
}

/// A mapping from the topics of one broker to the topics of the other.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
struct TopicMapping {
    /// The topic filter on the source broker.
    filter: String,
    /// The prefix to remove from each topic.
    #[schema(required = false)]
    strip: String,
    /// The prefix to add instead.
    #[schema(required = false)]
    prefix: String,
}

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
    pub(crate) fn new(status: sinks::Status, missing: &[NodeId]) -> Self {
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
