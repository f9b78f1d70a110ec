//! The history of client requests and responses, timed with the clients' clock.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Mutex,
    time::Duration,
};

use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::Instant;
use umbel_core::device::Presence;

/// A shadow request.
#[derive(Clone, Debug, Serialize)]
pub enum Action {
    /// Set the marker to this unique number; with an expected version if there is one.
    Update { marker: u64, expected: Option<u64> },
    /// Read the document.
    Read,
}

impl Action {
    /// Returns the last level of the topic, and the payload. `section` is `desired` or `reported`.
    pub fn request(&self, section: &str, token: &str) -> (&'static str, Value) {
        let Self::Update { marker, expected } = self else {
            return ("get", json!({ "clientToken": token }));
        };
        let mut body = json!({ "state": { section: { "marker": marker } }, "clientToken": token });
        if let (Some(expected), Some(body)) = (expected, body.as_object_mut()) {
            body.insert("version".into(), json!(expected));
        }
        ("update", body)
    }
}

/// The response to a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub enum Outcome {
    /// Accepted or read at this version. A read includes the marker that it found.
    Ok { version: u64, marker: Option<u64> },
    /// 409: the expected version was not the current one.
    Conflict,
    /// 404: there is no document.
    Missing,
    /// Rejected for another reason, such as overload or a full disk. Nothing changed.
    Refused { code: u64 },
    /// No response. The request was applied at most once.
    Unknown,
}

impl Outcome {
    /// Parses a payload if it is the response for `token`.
    pub fn from_response(payload: &[u8], section: &str, token: &str) -> Option<Self> {
        let body: Value = serde_json::from_slice(payload).ok()?;
        if body.get("clientToken")? != token {
            return None;
        }

        Some(match body.get("code").and_then(Value::as_u64) {
            None => Self::Ok {
                version: body.get("version")?.as_u64()?,
                marker: body
                    .pointer(&format!("/state/{section}/marker"))
                    .and_then(Value::as_u64),
            },
            Some(404) => Self::Missing,
            Some(409) => Self::Conflict,
            // After a server error, the write may or may not have been applied.
            Some(500) => Self::Unknown,
            Some(code) => Self::Refused { code },
        })
    }
}

/// One operation.
#[derive(Clone, Debug, Serialize)]
pub struct Operation {
    pub action: Action,
    #[serde(rename = "began")]
    pub started_at: Duration,
    /// Time of the response or the timeout.
    #[serde(rename = "ended")]
    pub ended_at: Duration,
    pub outcome: Outcome,
    /// The node that handled the request.
    pub node: usize,
}

/// Everything that happened, by device and client.
#[derive(Debug)]
pub struct History {
    started_at: Instant,
    events: Mutex<Events>,
}

/// The recorded events.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Events {
    /// Operations by device, in the order they ended.
    pub devices: BTreeMap<String, Vec<Operation>>,
    /// Session epochs by client, in the order they were seen.
    pub epochs: BTreeMap<String, Vec<u64>>,
    /// Numbers published to each queue and acknowledged.
    pub acknowledged: BTreeMap<String, Vec<u64>>,
    /// Numbers received from each queue, in order.
    pub received: BTreeMap<String, Vec<u64>>,
    /// All queue events with their time and node, for debugging violations.
    pub queues: Vec<QueueEvent>,
    /// Messages that must arrive, in any order: commands, retained messages, and those of shared subscriptions.
    pub unordered: BTreeMap<String, Deliveries>,
    /// The shadow state that each subscribed device has received.
    pub followers: BTreeMap<String, Follower>,
    /// Updates that one connection has sent without waiting for responses.
    pub bursts: Vec<Burst>,
    /// QoS 2 messages, by number.
    pub exactly_once: BTreeMap<u64, ExactlyOnce>,
    /// The times at which a shard got an owner.
    pub owner_changes: Vec<Duration>,
    /// The times at which an owner loaded a part of its shard.
    pub shard_loads: Vec<Duration>,
    /// The time at which a node first reported each session epoch of a device as offline.
    pub offline: BTreeMap<String, BTreeMap<u64, Duration>>,
    pub presence_reads: Vec<PresenceRead>,
    /// The accepted connections of devices with a will, in the order of their CONNACKs.
    pub connections: Vec<DeviceConnection>,
    /// The times at which each will arrived, by the number of its connection.
    pub wills: BTreeMap<u64, Vec<Duration>>,
    /// The device and the number of each connect that the client saw fail. A node may still have processed it.
    pub failed_connects: Vec<(String, u64)>,
    /// The times of connects, each with a node that another node had no link to.
    pub missing_links: Vec<(Duration, u64)>,
    /// The state that the cluster reports at the end.
    pub presence: BTreeMap<String, Presence>,
    pub disruptions: Vec<Disruption>,
    /// The cluster's `actors.reconnect_grace`.
    pub grace: Duration,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct Follower {
    /// The time from which the device has been subscribed without a gap.
    pub subscribed_since: Option<Duration>,
    /// The version of the classic shadow that the last connection has read.
    pub read_version: u64,
    /// The versions in the deltas of the classic shadow, for each connection.
    pub deltas: Vec<Vec<u64>>,
    /// The stored named shadows, each with the start of its only update.
    pub named_stored: BTreeMap<String, Duration>,
    /// The named shadows whose delta has arrived.
    pub named_received: BTreeSet<String>,
}

#[derive(Clone, Debug, Serialize)]
pub struct Burst {
    pub time: Range<Duration>,
    /// The position and the version of each accepted update, in the order of the responses.
    pub accepted: Vec<(usize, u64)>,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct ExactlyOnce {
    /// From the PUBLISH to its PUBREC. `None` unless the first attempt succeeded.
    pub published: Option<Range<Duration>>,
    /// Receptions by the members of a shared subscription.
    pub group_receptions: u64,
    pub receptions: u64,
}

#[derive(Clone, Debug, Serialize)]
pub struct PresenceRead {
    pub device: String,
    pub time: Range<Duration>,
    pub presence: Presence,
}

impl Events {
    pub fn follower(&mut self, device: &str) -> &mut Follower {
        self.followers.entry(device.to_owned()).or_default()
    }

    pub fn deliveries(&mut self, receiver: &str) -> &mut Deliveries {
        self.unordered.entry(receiver.to_owned()).or_default()
    }
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct Deliveries {
    pub acknowledged: Vec<u64>,
    pub received: Vec<u64>,
}

impl Deliveries {
    /// Returns whether every acknowledged message has arrived.
    pub fn is_drained(&self) -> bool {
        let received: BTreeSet<_> = self.received.iter().collect();
        self.acknowledged
            .iter()
            .all(|number| received.contains(number))
    }
}

#[derive(Clone, Debug, Serialize)]
pub struct DeviceConnection {
    pub device: String,
    /// Unique. It is the payload of the will.
    pub number: u64,
    pub gateway: u64,
    pub epoch: Option<u64>,
    pub keep_alive: Duration,
    #[serde(rename = "opened")]
    pub opened_at: Duration,
    /// An earlier CONNECT of the device got no response, and its node had not finished it. It can still take this connection over.
    #[serde(rename = "has_rival")]
    pub has_competing_connect: bool,
    /// When and how the device stopped using the connection.
    pub ended: Option<(Duration, Ending)>,
    /// When either side closed the socket.
    #[serde(rename = "closed")]
    pub closed_at: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Ending {
    /// The device sent DISCONNECT.
    Disconnect,
    /// The device closed the socket.
    Drop,
    /// The device stopped sending.
    Silence,
    /// The device opened another connection, and kept this one alive.
    TakeOver,
    GatewayCrash,
    ClosedByGateway,
    /// The device gave up a request.
    Failure,
}

/// A fault of any kind.
#[derive(Clone, Debug, Serialize)]
pub struct Disruption {
    pub time: Range<Duration>,
    /// The nodes that a shard owner may be unable to reach.
    pub unreachable: Vec<u64>,
}

/// The acknowledgment or reception of a queued message.
#[derive(Clone, Debug, Serialize)]
pub struct QueueEvent {
    pub at: Duration,
    pub queue: String,
    /// `acknowledged` or `received`.
    #[serde(rename = "what")]
    pub kind: &'static str,
    pub number: u64,
    /// MQTT port of the node it happened at.
    pub port: u16,
}

impl Default for History {
    fn default() -> Self {
        Self::new()
    }
}

impl History {
    pub fn new() -> Self {
        Self {
            started_at: Instant::now(),
            events: Mutex::new(Events::default()),
        }
    }

    /// Time since the run began.
    pub fn now(&self) -> Duration {
        self.started_at.elapsed()
    }

    pub fn record_operation(&self, device: &str, operation: Operation) {
        self.edit(|events| {
            events
                .devices
                .entry(device.to_owned())
                .or_default()
                .push(operation);
        });
    }

    pub fn record_epoch(&self, client: &str, epoch: u64) {
        self.edit(|events| {
            events
                .epochs
                .entry(client.to_owned())
                .or_default()
                .push(epoch);
        });
    }

    /// Registers a queue.
    pub fn register_queue(&self, queue: &str) {
        self.edit(|events| {
            events.acknowledged.entry(queue.to_owned()).or_default();
        });
    }

    pub fn acknowledged(&self, queue: &str, number: u64, port: u16) {
        let event = self.queue_event(queue, "acknowledged", number, port);
        self.edit(|events| {
            events.queues.push(event);
            events
                .acknowledged
                .entry(queue.to_owned())
                .or_default()
                .push(number);
        });
    }

    pub fn received(&self, queue: &str, number: u64, port: u16) {
        let event = self.queue_event(queue, "received", number, port);
        self.edit(|events| {
            events.queues.push(event);
            events
                .received
                .entry(queue.to_owned())
                .or_default()
                .push(number);
        });
    }

    /// Returns the number of completed operations.
    pub fn operation_count(&self) -> usize {
        let events = self.events.lock().expect("the lock is not poisoned");
        events.devices.values().map(Vec::len).sum()
    }

    /// Whether the last number acknowledged to a queue has been received.
    pub fn is_drained(&self, queue: &str) -> bool {
        let events = self.events.lock().expect("the lock is not poisoned");
        let highest_number =
            |by_queue: &BTreeMap<String, Vec<u64>>| by_queue.get(queue)?.iter().max().copied();
        highest_number(&events.received) >= highest_number(&events.acknowledged)
    }

    /// A copy of everything so far.
    pub fn events(&self) -> Events {
        self.events
            .lock()
            .expect("the lock is not poisoned")
            .clone()
    }

    fn queue_event(&self, queue: &str, kind: &'static str, number: u64, port: u16) -> QueueEvent {
        QueueEvent {
            at: self.now(),
            queue: queue.to_owned(),
            kind,
            number,
            port,
        }
    }

    pub fn edit<T>(&self, change: impl FnOnce(&mut Events) -> T) -> T {
        change(&mut self.events.lock().expect("the lock is not poisoned"))
    }
}
