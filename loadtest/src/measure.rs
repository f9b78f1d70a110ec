//! What is counted and timed, under the names that every report uses.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Something that is counted.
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
    /// Connections that came to be.
    Connects,
    /// Connections whose TLS went on with an earlier session.
    Resumed,
    /// Attempts to connect that failed.
    ConnectsFailed,
    /// Connections that ended though the device had not closed them.
    ConnectionsLost,
    /// Messages sent by devices.
    Sent,
    /// Messages with QoS 1 that the server acknowledged.
    Acknowledged,
    /// Messages with QoS 1 that it did not acknowledge: nobody can say what became of them.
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
    /// Devices that dropped their connection because the shape says so.
    Left,
    /// Devices that reported the change that was wanted of them.
    Followed,
    /// Devices that had not done so at the end.
    LeftBehind,
    /// Devices that fell silent because the shape says so.
    Silenced,
    /// Silent devices that the server declared offline.
    DeclaredOffline,
    /// Devices that it declared offline before their keep-alive was over, or though they were not silent.
    FalselyOffline,
    /// Silent devices that it had not declared offline at the end.
    StillOnline,
    /// Shadow updates that were accepted.
    UpdatesAccepted,
    /// Shadow updates that were rejected.
    UpdatesRejected,
    /// Clients that check what arrives and lost their connection: what they missed counts as lost.
    CheckersLost,
}

/// A latency. Each is counted from the time at which the message was due, not from when it could be sent.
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
    /// From the loss of a connection, or the end of an absence on purpose, until the device is back.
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
    /// From the end of a silent device's keep-alive (1.5 times the agreed time), or from the break of its connection, until
    /// its will is heard.
    Offline,
    /// Shadow update until it is accepted.
    Update,
    /// Until the message was handed to the kernel: how late this program itself was.
    Send,
}

impl Count {
    /// What a message is that did not arrive, by its QoS.
    pub(crate) const fn missed(qos: u8) -> Self {
        if qos == 0 { Self::Dropped } else { Self::Lost }
    }
}

/// Values of a histogram and how often each was met.
pub(crate) type Values = Vec<(u64, u64)>;

/// What a worker says, some times a second.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Sample {
    /// Whether all its clients are connected and subscribed.
    pub(crate) is_ready: bool,
    /// Whether somebody hears what its devices publish, or nobody has to.
    pub(crate) is_checking: bool,
    /// Whether it has ended; no sample follows.
    pub(crate) is_last: bool,
    /// Resident memory that it took for its clients.
    pub(crate) own_bytes: u64,
    /// Counts since its start.
    pub(crate) counts: BTreeMap<Count, u64>,
    /// Latencies since the last sample, in microseconds.
    pub(crate) latencies: BTreeMap<Latency, Values>,
    /// Failures by text, since its start.
    pub(crate) failures: BTreeMap<String, u64>,
    /// Lost connections, those of checkers included, by the place of their server in the list.
    pub(crate) lost_from: BTreeMap<u16, u64>,
}
