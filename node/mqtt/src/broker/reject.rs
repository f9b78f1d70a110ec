//! What was refused to a client, and why its connection failed, as operators are told: a counter, a line in the log with
//! client and topic, and `last_error` in the client's record. The client itself gets its reason from the session.

use std::time::Duration;

use umbel_core::{ids::ClientId, message::Message, quota::Quota};

use super::{
    common::Common,
    diagnostics::{Seen, TraceEvent},
    metrics::{self, Drop},
};
use crate::{limiter::EventLimiter, reason::ReasonCode};

/// Characters of a topic that are told.
const TOPIC_CHARS_MAX: usize = 120;

/// A request that was refused, in part or as a whole.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rejection<'a> {
    /// What was asked for: a packet's name, or `will`. A label of the counter.
    pub(crate) request: &'static str,
    /// What an MQTT 5 client is told.
    pub(crate) reason: ReasonCode,
    /// The topic or filter; may be empty.
    pub(crate) topic: &'a str,
    /// What is wrong, with the key of a limit.
    pub(crate) detail: &'a str,
}

/// Bounds on how often that is told.
#[derive(Debug)]
pub(super) struct RejectionLimits {
    lines: EventLimiter,
    /// Each one is written to storage.
    records: EventLimiter,
}

impl RejectionLimits {
    pub(super) fn new() -> Self {
        Self {
            lines: EventLimiter::new(Duration::from_secs(10), 20),
            records: EventLimiter::new(Duration::from_mins(1), 100),
        }
    }
}

impl Common {
    /// Tells operators of a refusal.
    pub(crate) fn rejected(&self, client: &ClientId, rejection: Rejection<'_>) {
        metrics::rejected(rejection.request, rejection.reason);
        self.tell(Some(client), rejection);
    }

    /// Counts a message that subscribers get and that is not kept for later ones, and tells operators.
    pub(crate) fn cannot_keep(&self, message: &Message) {
        let rejection = Rejection {
            request: "retain",
            reason: ReasonCode::QuotaExceeded,
            topic: &message.topic,
            detail: "delivered, but not retained: a quota is exceeded",
        };
        metrics::rejected(rejection.request, rejection.reason);
        self.tell(message.publisher.as_ref(), rejection);
    }

    /// Counts a publish that a quota rejected, and names the quota in the log and in `last_error`.
    pub(crate) fn quota_exceeded(&self, client: &ClientId, topic: &str, quota: Quota, limit: u64) {
        umbel_actors::metrics::quota_exceeded(quota);
        let rejection = Rejection {
            request: "publish",
            reason: ReasonCode::QuotaExceeded,
            topic,
            detail: &quota.message("the client", limit),
        };
        self.tell(Some(client), rejection);
    }

    /// Counts messages that a client does not get because too many wait for it, and tells operators.
    pub(crate) fn queue_is_full(&self, client: &ClientId, topic: &str, count: usize) {
        if count == 0 {
            return;
        }
        metrics::dropped(Drop::QueueFull, count);
        self.has_no_room(client, topic);
    }

    /// Tells operators that too much waits for a client.
    pub(crate) fn has_no_room(&self, client: &ClientId, topic: &str) {
        let rejection = Rejection {
            request: "delivery",
            reason: ReasonCode::QuotaExceeded,
            topic,
            detail: "mqtt.queue_messages_max or mqtt.queue_bytes_max is reached",
        };
        self.tell(Some(client), rejection);
    }

    /// `client`: none, if the cluster said it.
    fn tell(&self, client: Option<&ClientId>, rejection: Rejection<'_>) {
        let Rejection {
            request,
            reason,
            topic,
            detail,
        } = rejection;
        // The end of a CONNECT is traced where it is answered.
        if let Some(client) = client.filter(|_| request != "connect") {
            self.tracer.note(client.as_str(), || {
                let detail = format!("{request}: {}: {detail}", reason.label());
                Seen::new(TraceEvent::Refused, topic, detail)
            });
        }
        let now = self.clock.tick();
        let subject = (client, request, reason.value());
        let shown = || topic.chars().take(TOPIC_CHARS_MAX).collect::<String>();
        if let Some(more) = self.rejections.lines.pass(subject, now) {
            let (client, topic, reason) =
                (client.map_or("", ClientId::as_str), shown(), reason.label());
            tracing::info!(
                client,
                request,
                topic,
                reason,
                detail,
                more,
                "request rejected"
            );
        }
        if let Some(client) = client
            && self.rejections.records.pass(subject, now).is_some()
        {
            let about = if topic.is_empty() { "" } else { ": " };
            let message = format!("{request} refused: {detail}{about}{}", shown());
            self.note_failure(client, message);
        }
    }

    /// Has the client's record say why its connection failed.
    pub(crate) fn connection_failed(&self, client: &ClientId, cause: &'static str) {
        let now = self.clock.tick();
        if self.rejections.records.pass((client, cause), now).is_some() {
            self.note_failure(client, format!("connection closed: {cause}"));
        }
    }

    pub(super) fn connect_rejected(&self, device: &ClientId, why: &str) {
        let now = self.clock.tick();
        if self.rejections.records.pass((device, why), now).is_some() {
            self.note_failure(device, format!("connect refused: {why}"));
        }
    }

    fn note_failure(&self, client: &ClientId, message: String) {
        if let Some(fleet) = self.fleet() {
            fleet.failed(client, message);
        }
    }
}
