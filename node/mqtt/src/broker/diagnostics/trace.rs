//! Packet traces of single clients, for some minutes, in memory. While none runs, a packet costs one atomic load.
//!
//! Never recorded: passwords, authentication data, and payloads that carry keys.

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

/// Traces that a node holds. One that has ended gives way to a new one.
pub const TRACES_MAX: usize = 16;
/// Entries of a trace on one node; the oldest give way.
const ENTRIES_MAX: usize = 1_000;
/// Characters of a topic or a detail, and bytes of a payload, that are kept.
const TEXT_MAX: usize = 256;
/// How long a trace can be read after its end.
const RETENTION: Duration = Duration::from_hours(1);

/// The terms of a trace, the same on all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recording {
    /// When somebody asked for it. It tells traces of a client apart.
    pub started_at: Timestamp,
    /// When it ends, or did.
    pub until: Timestamp,
    /// Whether the beginning of payloads is kept.
    pub has_payloads: bool,
}

/// What happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TraceEvent {
    /// CONNECT came.
    Connect,
    /// The client was let in.
    Connected,
    /// It asked for a filter.
    Subscribe,
    /// It gave one up.
    Unsubscribe,
    /// It sent a message.
    Publish,
    /// It was sent one.
    Deliver,
    /// It acknowledged one.
    Acknowledge,
    /// PINGREQ came.
    Ping,
    /// Something was refused to it.
    Refused,
    /// A message for it was not sent.
    Dropped,
    /// Its connection ended.
    Disconnected,
}

/// One line of a trace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceEntry {
    /// Rises on its node, over restarts too.
    pub number: u64,
    /// When.
    pub at: Timestamp,
    /// What.
    pub event: TraceEvent,
    /// The topic or filter; may be empty.
    pub topic: String,
    /// For people.
    pub detail: String,
    /// The beginning of the payload.
    pub payload: Option<Bytes>,
}

/// A node's part of a trace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recorded {
    /// Its terms.
    pub recording: Recording,
    /// The oldest first.
    pub entries: Vec<TraceEntry>,
    /// Entries that gave way to later ones.
    pub overwritten: u64,
}

/// What somebody saw a client do. Made only while the client is traced.
pub(crate) struct Seen<'a> {
    event: TraceEvent,
    topic: &'a str,
    detail: String,
    payload: Option<&'a [u8]>,
}

struct Trace {
    recording: Recording,
    entries: VecDeque<TraceEntry>,
    overwritten: u64,
}

/// The traces of a node.
pub(crate) struct Tracer {
    clock: Arc<dyn Clock>,
    /// The latest end of a trace in milliseconds; 0 once that was seen to have passed.
    until: AtomicU64,
    numbers: AtomicU64,
    traces: RwLock<BTreeMap<String, Mutex<Trace>>>,
}

/// Whether messages of a topic carry private keys, or tokens that prove an identity.
pub fn holds_credentials(topic: &str) -> bool {
    ["$aws/certificates/", "$aws/provisioning-templates/"]
        .iter()
        .any(|prefix| topic.starts_with(prefix))
}

impl<'a> Seen<'a> {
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
            // Behind an alias the topic is not known here, and may be any.
            payload: (!topic.is_empty() && !holds_credentials(topic)).then_some(payload),
            ..Self::new(event, topic, detail)
        }
    }
}

impl Tracer {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            numbers: AtomicU64::new(clock.wall().millis().saturating_mul(1_000).max(1)),
            clock,
            until: AtomicU64::new(0),
            traces: RwLock::default(),
        }
    }

    /// False if as many run as may.
    pub(super) fn start(&self, client: &ClientId, recording: Recording) -> bool {
        let now = self.clock.shared();
        let mut traces = self.traces.write();
        let known = traces
            .get_mut(client.as_str())
            .map(|trace| trace.get_mut().recording);
        if known.is_some_and(|known| known.started_at == recording.started_at) {
            return true;
        }
        if known.is_none() && traces.len() >= TRACES_MAX {
            let ends = traces
                .iter_mut()
                .map(|(name, trace)| (trace.get_mut().recording.until, name.clone()));
            let Some((_, oldest)) = ends.min().filter(|(until, _)| *until <= now) else {
                return false;
            };
            traces.remove(&oldest);
        }
        let trace = Trace {
            recording,
            entries: VecDeque::new(),
            overwritten: 0,
        };
        traces.insert(client.as_str().to_owned(), Mutex::new(trace));
        self.until
            .fetch_max(recording.until.millis(), Ordering::Relaxed);
        true
    }

    pub(super) fn stop(&self, client: &ClientId) {
        let mut traces = self.traces.write();
        if let Some(trace) = traces.get_mut(client.as_str()) {
            let until = &mut trace.get_mut().recording.until;
            *until = self.clock.shared().min(*until);
        }
        let ends = traces
            .values_mut()
            .map(|trace| trace.get_mut().recording.until.millis());
        self.until
            .store(ends.max().unwrap_or_default(), Ordering::Relaxed);
    }

    pub(super) fn read(&self, client: &ClientId, after: u64) -> Option<Recorded> {
        let now = self.clock.shared();
        let mut traces = self.traces.write();
        traces.retain(|_, trace| now < trace.get_mut().recording.until + RETENTION);
        let trace = traces.get_mut(client.as_str())?.get_mut();
        let entries = trace.entries.iter().filter(|entry| entry.number > after);
        Some(Recorded {
            recording: trace.recording,
            entries: entries.cloned().collect(),
            overwritten: trace.overwritten,
        })
    }

    /// Records something if the client is traced.
    pub(crate) fn note<'a>(&self, client: &str, seen: impl FnOnce() -> Seen<'a>) {
        let until = self.until.load(Ordering::Relaxed);
        if until == 0 {
            return;
        }
        let now = self.clock.shared();
        if now.millis() >= until {
            // It fails if a trace began meanwhile.
            let _is_reset =
                self.until
                    .compare_exchange(until, 0, Ordering::Relaxed, Ordering::Relaxed);
            return;
        }
        let traces = self.traces.read();
        let trace = traces.get(client).map(Mutex::lock);
        let Some(mut trace) = trace.filter(|trace| now < trace.recording.until) else {
            return;
        };
        let seen = seen();
        let payload = seen.payload.filter(|_| trace.recording.has_payloads);
        if trace.entries.len() == ENTRIES_MAX {
            trace.entries.pop_front();
            trace.overwritten += 1;
        }
        trace.entries.push_back(TraceEntry {
            number: self.numbers.fetch_add(1, Ordering::Relaxed),
            at: now,
            event: seen.event,
            topic: seen.topic.chars().take(TEXT_MAX).collect(),
            detail: seen.detail.chars().take(TEXT_MAX).collect(),
            payload: payload.map(|bytes| bytes.iter().copied().take(TEXT_MAX).collect()),
        });
    }

    /// Records a packet of an open connection if its client is traced.
    pub(crate) fn note_packet(&self, client: &ClientId, packet: &Packet) {
        if self.until.load(Ordering::Relaxed) == 0 {
            return;
        }
        let client = client.as_str();
        match packet {
            Packet::Publish(publish) => self.note(client, || {
                Seen::message(
                    TraceEvent::Publish,
                    &publish.topic,
                    publish.qos,
                    publish.retain,
                    &publish.payload,
                )
            }),
            Packet::Subscribe(subscribe) => {
                for wanted in &subscribe.filters {
                    self.note(client, || {
                        let detail = format!("QoS {}", wanted.options.qos as u8);
                        Seen::new(TraceEvent::Subscribe, &wanted.filter, detail)
                    });
                }
            },
            Packet::Unsubscribe(unsubscribe) => {
                for filter in &unsubscribe.filters {
                    self.note(client, || Seen::new(TraceEvent::Unsubscribe, filter, ""));
                }
            },
            Packet::PubAck(ack)
            | Packet::PubRec(ack)
            | Packet::PubRel(ack)
            | Packet::PubComp(ack) => {
                self.note(client, || {
                    let detail = format!("{} {}", packet.kind().label(), ack.packet_id);
                    Seen::new(TraceEvent::Acknowledge, "", detail)
                });
            },
            Packet::PingReq => self.note(client, || Seen::new(TraceEvent::Ping, "", "")),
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
