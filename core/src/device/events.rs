//! AWS lifecycle events.
//!
//! Clients with `#` or `+` in their ID have no events. Delivery is at least once and unordered.
//! Consumers can order events by `versionNumber`.

use xxhash_rust::xxh3::xxh3_128;

use super::{
    DisconnectReason,
    record::{Kind, Session},
};
use crate::{
    ids::{ClientId, SessionEpoch},
    json::{write_display, write_list, write_string},
    message::{Message, Qos},
    time::Timestamp,
    topic::aws::LifecycleEvent,
};

/// Usual size of an event without its client ID and principal.
const BODY_BYTES: usize = 280;

/// The client that an event describes.
#[derive(Clone, Copy, Debug)]
pub struct Subject<'a> {
    pub client: &'a ClientId,
    pub kind: Kind,
    /// The connection's epoch. For a rejected client, any value that distinguishes its attempts.
    pub epoch: SessionEpoch,
    /// The authenticated identity.
    pub principal: &'a str,
}

impl<'a> Subject<'a> {
    pub(super) fn from_session(client: &'a ClientId, session: &'a Session) -> Self {
        let Session {
            kind,
            epoch,
            principal,
            ..
        } = session;
        Self {
            client,
            kind: *kind,
            epoch: *epoch,
            principal,
        }
    }
}

/// Returns an opaque ID that is the same in all events of one connection.
pub fn session_identifier(client: &ClientId, epoch: SessionEpoch) -> String {
    let hash = xxh3_128(format!("{client}\u{0}{}", epoch.0).as_bytes());
    let hex = format!("{hash:032x}");
    let hex_range = |from: usize, to: usize| hex.get(from..to).unwrap_or_default();
    [
        hex_range(0, 8),
        hex_range(8, 12),
        hex_range(12, 16),
        hex_range(16, 20),
        hex_range(20, 32),
    ]
    .join("-")
}

/// A client connected.
pub fn connected(client: &ClientId, session: &Session, now: Timestamp) -> Option<Message> {
    let subject = Subject::from_session(client, session);
    online_event(subject, &session.ip, session.version_number, now)
}

/// Builds the `connected` event for a connection or a heartbeat.
pub(super) fn online_event(
    subject: Subject<'_>,
    ip: &str,
    version_number: u64,
    now: Timestamp,
) -> Option<Message> {
    let event = EventBuilder::new(LifecycleEvent::Connected, subject, now)?
        .text("ipAddress", ip)
        .raw("versionNumber", version_number);
    Some(event.finish())
}

/// A connection ended.
pub fn disconnected(
    subject: Subject<'_>,
    version_number: u64,
    reason: DisconnectReason,
    now: Timestamp,
) -> Option<Message> {
    let by_client = reason == DisconnectReason::ClientInitiated;
    let event = EventBuilder::new(LifecycleEvent::Disconnected, subject, now)?
        .raw("clientInitiatedDisconnect", by_client)
        .text("disconnectReason", reason.as_str())
        .raw("versionNumber", version_number);
    Some(event.finish())
}

/// Builds the event for a rejected connection.
pub fn connect_failed(subject: Subject<'_>, ip: &str, now: Timestamp) -> Option<Message> {
    let event = EventBuilder::new(LifecycleEvent::ConnectFailed, subject, now)?
        .text("connectFailureReason", "AUTHORIZATION_FAILED")
        .text("ipAddress", ip);
    Some(event.finish())
}

/// A client subscribed to these filters.
pub fn subscribed(subject: Subject<'_>, topics: &[&str], now: Timestamp) -> Option<Message> {
    let event = EventBuilder::new(LifecycleEvent::Subscribed, subject, now)?;
    let event = event.topics(topics);
    Some(event.finish())
}

/// A client unsubscribed from these filters.
pub fn unsubscribed(subject: Subject<'_>, topics: &[&str], now: Timestamp) -> Option<Message> {
    let event = EventBuilder::new(LifecycleEvent::Unsubscribed, subject, now)?;
    let event = event.topics(topics);
    Some(event.finish())
}

struct EventBuilder {
    topic: String,
    body: String,
    now: Timestamp,
}

impl EventBuilder {
    fn new(event: LifecycleEvent, subject: Subject<'_>, now: Timestamp) -> Option<Self> {
        let topic = event.topic(subject.client)?;
        let mut body = String::with_capacity(
            BODY_BYTES + 2 * subject.client.as_str().len() + subject.principal.len(),
        );
        body.push('{');
        let event_body = Self { topic, body, now }
            .text("clientId", subject.client.as_str())
            .raw("timestamp", now.millis())
            .text("eventType", event.name())
            .text(
                "sessionIdentifier",
                &session_identifier(subject.client, subject.epoch),
            )
            .text("principalIdentifier", subject.principal);

        Some(match subject.kind {
            Kind::Device => event_body.text("thingName", subject.client.as_str()),
            Kind::App => event_body,
        })
    }

    /// Field names need no escaping.
    fn write_key(&mut self, name: &'static str) {
        if !self.body.ends_with('{') {
            self.body.push(',');
        }
        self.body.extend(["\"", name, "\":"]);
    }

    fn text(mut self, name: &'static str, value: &str) -> Self {
        self.write_key(name);
        write_string(&mut self.body, value);
        self
    }

    fn raw(mut self, name: &'static str, value: impl std::fmt::Display) -> Self {
        self.write_key(name);
        write_display(&mut self.body, value);
        self
    }

    fn topics(mut self, topics: &[&str]) -> Self {
        self.write_key("topics");
        write_list(&mut self.body, topics.iter(), |out, topic| {
            write_string(out, topic);
        });
        self
    }

    fn finish(mut self) -> Message {
        self.body.push('}');
        let body = self.body.into();
        Message::from_cluster(self.topic, body, Qos::AtLeastOnce, self.now)
    }
}
