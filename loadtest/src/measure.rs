//! The counters and latencies that all reports use.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A counter.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    strum::EnumCount,
    strum::EnumIter,
)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Count {
    /// Devices that are connected and subscribed now.
    Connected,
    /// Established connections.
    Connects,
    /// Connections that resumed a TLS session.
    Resumed,
    /// Attempts to connect that failed.
    ConnectsFailed,
    /// Connections that ended though the device had not closed them.
    ConnectionsLost,
    /// Messages sent by devices.
    Sent,
    /// Messages with QoS 1 that the server acknowledged.
    Acknowledged,
    /// Unacknowledged QoS 1 messages, whose outcome is unknown.
    Unanswered,
    /// Messages that came due and were not sent before the end.
    Overdue,
    /// Messages that arrived, each counted once.
    Received,
    /// Messages that the server acknowledged and did not deliver.
    Lost,
    /// Messages with QoS 0 that did not arrive.
    Dropped,
    /// Messages that arrived again.
    Doubled,
    /// Messages that arrived after a later one of the same device.
    Reordered,
    /// Devices that disconnected as the shape specifies.
    Left,
    /// Devices that reported the desired change.
    Followed,
    /// Devices that had not reported the desired change by the end.
    LeftBehind,
    /// Devices that went silent as the shape specifies.
    Silenced,
    /// Silent devices that the server declared offline.
    DeclaredOffline,
    /// Devices declared offline before their keep-alive expired, or although they were not silent.
    FalselyOffline,
    /// Silent devices that were not declared offline by the end.
    StillOnline,
    /// Shadow updates that were accepted.
    UpdatesAccepted,
    /// Shadow updates that were rejected.
    UpdatesRejected,
    /// Verifying subscribers that lost their connection. The messages that they missed count as
    /// lost.
    CheckersLost,
}

/// A latency, measured from the scheduled send time instead of the actual one.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    strum::EnumCount,
    strum::EnumIter,
)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Latency {
    /// Until CONNACK, and SUBACK if there is something to subscribe to; pauses after failures included.
    Connect,
    /// From a connection loss, or the end of a planned absence, until the device has reconnected.
    Reconnect,
    /// PINGREQ until PINGRESP.
    Ping,
    /// Publish with QoS 1 until PUBACK.
    Acknowledge,
    /// Publish until a subscriber has the message.
    Deliver,
    /// Publish to the whole fleet until a device has the message.
    Broadcast,
    /// Change of the whole fleet until a device's report of it is accepted.
    Follow,
    /// From the keep-alive expiry of a silent device (1.5 times the agreed interval), or the loss
    /// of its connection, until its will arrives.
    Offline,
    /// Shadow update until it is accepted.
    Update,
    /// Until a message or a PINGREQ is handed to the kernel. This is the load generator's own delay.
    Send,
}

impl Count {
    /// Returns the counter for an undelivered message with this QoS.
    pub(crate) const fn missed(qos: u8) -> Self {
        if qos == 0 { Self::Dropped } else { Self::Lost }
    }
}

/// Histogram values with their counts.
pub(crate) type Values = Vec<(u64, u64)>;

/// A worker's progress report, sent several times per second.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Sample {
    /// All clients of the worker are connected and subscribed, or do not retry.
    pub(crate) is_ready: bool,
    /// The verifying subscribers are ready, or none are needed.
    pub(crate) is_checking: bool,
    /// The worker has finished, and no sample follows.
    pub(crate) is_last: bool,
    /// Resident memory that the worker allocated for its clients.
    #[serde(rename = "own_bytes")]
    pub(crate) generator_bytes: u64,
    /// Longest time for which the worker was behind, in microseconds.
    pub(crate) lag: u64,
    /// Cumulative counts.
    pub(crate) counts: BTreeMap<Count, u64>,
    /// Latencies since the last sample, in microseconds.
    pub(crate) latencies: BTreeMap<Latency, Values>,
    /// Cumulative failures by message.
    pub(crate) failures: BTreeMap<String, u64>,
    /// Lost connections by server index, including those of checkers.
    #[serde(rename = "lost_from")]
    pub(crate) lost_by_server: BTreeMap<u16, u64>,
}
