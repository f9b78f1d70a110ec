//! In-memory packet traces of single clients, lasting a few minutes. Without an active trace, a
//! packet costs one atomic load.
//!
//! Passwords, authentication data and payloads with keys are never recorded.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use umbel_actors::ports::Clock;
use umbel_core::{ids::ClientId, message::Qos, time::Timestamp};

use crate::packet::Packet;

/// Maximum number of traces per node. A finished trace is evicted for a new one.
pub const TRACES_MAX: usize = 16;
/// Maximum number of entries per trace and node. The oldest are overwritten.
const ENTRIES_MAX: usize = 1_000;
/// Truncation limit: characters of a topic or detail, and bytes of a payload.
const TEXT_MAX: usize = 256;
/// How long a trace can be read after its end.
const RETENTION: Duration = Duration::from_hours(1);

/// Trace settings, identical on all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceSettings {
    /// Also distinguishes the traces of one client.
    pub started_at: Timestamp,
    #[serde(rename = "until")]
    pub ends_at: Timestamp,
    /// Whether the beginning of payloads is kept.
    pub has_payloads: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TraceEvent {
    Connect,
    /// The client was accepted.
    Connected,
    Subscribe,
    Unsubscribe,
    /// The client sent a message.
    Publish,
    /// The broker sent the client a message.
    Deliver,
    /// The client sent an acknowledgment.
    Acknowledge,
    Ping,
    /// The broker rejected a request.
    Refused,
    /// The broker dropped a message for the client.
    Dropped,
    Disconnected,
}

/// One line of a trace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceEntry {
    /// Increases per node, also across restarts.
    pub number: u64,
    pub at: Timestamp,
    pub event: TraceEvent,
    /// The topic or filter; may be empty.
    pub topic: String,
    /// Human-readable description.
    pub detail: String,
    /// The beginning of the payload.
    pub payload: Option<Bytes>,
}

/// A node's part of a trace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeTrace {
    #[serde(rename = "recording")]
    pub settings: TraceSettings,
    /// The oldest first.
    pub entries: Vec<TraceEntry>,
    pub overwritten: u64,
}

/// An event to record. Built only while the client is traced.
pub(crate) struct TraceInput<'a> {
    event: TraceEvent,
    topic: &'a str,
    detail: String,
    payload: Option<&'a [u8]>,
}

struct Trace {
    settings: TraceSettings,
    entries: VecDeque<TraceEntry>,
    overwritten: u64,
}

/// The traces of a node.
pub(crate) struct Tracer {
    clock: Arc<dyn Clock>,
    /// The latest end time of any trace in milliseconds. Reset to 0 after it passes.
    latest_end_millis: AtomicU64,
    next_number: AtomicU64,
    traces: RwLock<BTreeMap<String, Mutex<Trace>>>,
}

/// Whether messages of a topic carry private keys, or tokens that prove an identity.
pub fn holds_credentials(topic: &str) -> bool {
    ["$aws/certificates/", "$aws/provisioning-templates/"]
        .iter()
        .any(|prefix| topic.starts_with(prefix))
}

impl<'a> TraceInput<'a> {
    pub(crate) fn new(event: TraceEvent, topic: &'a str, detail: impl Into<String>) -> Self {
        Self {
            event,
            topic,
            detail: detail.into(),
            payload: None,
        }
    }

    pub(crate) fn message(
        event: TraceEvent,
        topic: &'a str,
        qos: Qos,
        retain: bool,
        payload: &'a [u8],
    ) -> Self {
        let retained = if retain { ", retained" } else { "" };
        let detail = format!("QoS {}, {} bytes{retained}", qos as u8, payload.len());
        Self {
            // With an alias the topic is unknown here, so the payload may contain credentials.
            payload: (!topic.is_empty() && !holds_credentials(topic)).then_some(payload),
            ..Self::new(event, topic, detail)
        }
    }
}

impl Tracer {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            next_number: AtomicU64::new(clock.wall().millis().saturating_mul(1_000).max(1)),
            clock,
            latest_end_millis: AtomicU64::new(0),
            traces: RwLock::default(),
        }
    }

    /// Starts a trace. Returns false if the limit of active traces is reached.
    pub(super) fn start(&self, client: &ClientId, settings: TraceSettings) -> bool {
        let now = self.clock.shared();
        let mut traces = self.traces.write();
        let existing = traces
            .get_mut(client.as_str())
            .map(|trace| trace.get_mut().settings);
        if existing.is_some_and(|existing| existing.started_at == settings.started_at) {
            return true;
        }

        if existing.is_none() && traces.len() >= TRACES_MAX {
            let end_times = traces
                .iter_mut()
                .map(|(name, trace)| (trace.get_mut().settings.ends_at, name.clone()));
            let Some((_, oldest)) = end_times.min().filter(|(ends_at, _)| *ends_at <= now) else {
                return false;
            };
            traces.remove(&oldest);
        }

        let trace = Trace {
            settings,
            entries: VecDeque::new(),
            overwritten: 0,
        };
        traces.insert(client.as_str().to_owned(), Mutex::new(trace));
        self.latest_end_millis
            .fetch_max(settings.ends_at.millis(), Ordering::Relaxed);
        true
    }

    pub(super) fn stop(&self, client: &ClientId) {
        let mut traces = self.traces.write();
        if let Some(trace) = traces.get_mut(client.as_str()) {
            let ends_at = &mut trace.get_mut().settings.ends_at;
            *ends_at = self.clock.shared().min(*ends_at);
        }
        let end_times = traces
            .values_mut()
            .map(|trace| trace.get_mut().settings.ends_at.millis());
        self.latest_end_millis
            .store(end_times.max().unwrap_or_default(), Ordering::Relaxed);
    }

    pub(super) fn read(&self, client: &ClientId, after_number: u64) -> Option<NodeTrace> {
        let now = self.clock.shared();
        let mut traces = self.traces.write();
        traces.retain(|_, trace| now < trace.get_mut().settings.ends_at + RETENTION);
        let trace = traces.get_mut(client.as_str())?.get_mut();
        let entries = trace
            .entries
            .iter()
            .filter(|entry| entry.number > after_number);
        Some(NodeTrace {
            settings: trace.settings,
            entries: entries.cloned().collect(),
            overwritten: trace.overwritten,
        })
    }

    /// Records an event if the client is traced.
    pub(crate) fn record<'a>(&self, client: &str, input: impl FnOnce() -> TraceInput<'a>) {
        let end_millis = self.latest_end_millis.load(Ordering::Relaxed);
        if end_millis == 0 {
            return;
        }
        let now = self.clock.shared();
        if now.millis() >= end_millis {
            // It fails if a trace began meanwhile.
            let _is_reset = self.latest_end_millis.compare_exchange(
                end_millis,
                0,
                Ordering::Relaxed,
                Ordering::Relaxed,
            );
            return;
        }

        let traces = self.traces.read();
        let trace = traces.get(client).map(Mutex::lock);
        let Some(mut trace) = trace.filter(|trace| now < trace.settings.ends_at) else {
            return;
        };

        let input = input();
        let payload = input.payload.filter(|_| trace.settings.has_payloads);
        if trace.entries.len() == ENTRIES_MAX {
            trace.entries.pop_front();
            trace.overwritten += 1;
        }
        trace.entries.push_back(TraceEntry {
            number: self.next_number.fetch_add(1, Ordering::Relaxed),
            at: now,
            event: input.event,
            topic: input.topic.chars().take(TEXT_MAX).collect(),
            detail: input.detail.chars().take(TEXT_MAX).collect(),
            payload: payload.map(|bytes| bytes.iter().copied().take(TEXT_MAX).collect()),
        });
    }

    /// Records a packet of an open connection if its client is traced.
    pub(crate) fn record_packet(&self, client: &ClientId, packet: &Packet) {
        if self.latest_end_millis.load(Ordering::Relaxed) == 0 {
            return;
        }

        let client = client.as_str();
        match packet {
            Packet::Publish(publish) => self.record(client, || {
                TraceInput::message(
                    TraceEvent::Publish,
                    &publish.topic,
                    publish.qos,
                    publish.retain,
                    &publish.payload,
                )
            }),
            Packet::Subscribe(subscribe) => {
                for subscription in &subscribe.filters {
                    self.record(client, || {
                        let detail = format!("QoS {}", subscription.options.qos as u8);
                        TraceInput::new(TraceEvent::Subscribe, &subscription.filter, detail)
                    });
                }
            },
            Packet::Unsubscribe(unsubscribe) => {
                for filter in &unsubscribe.filters {
                    self.record(client, || {
                        TraceInput::new(TraceEvent::Unsubscribe, filter, "")
                    });
                }
            },
            Packet::PubAck(ack)
            | Packet::PubRec(ack)
            | Packet::PubRel(ack)
            | Packet::PubComp(ack) => {
                self.record(client, || {
                    let detail = format!("{} {}", packet.kind().label(), ack.packet_id);
                    TraceInput::new(TraceEvent::Acknowledge, "", detail)
                });
            },
            Packet::PingReq => self.record(client, || TraceInput::new(TraceEvent::Ping, "", "")),
            // These end the connection, which is recorded with its cause.
            Packet::Disconnect(_)
            | Packet::Connect(_)
            | Packet::ConnAck(_)
            | Packet::SubAck(_)
            | Packet::UnsubAck(_)
            | Packet::PingResp
            | Packet::Auth(_) => {},
        }
    }
}
