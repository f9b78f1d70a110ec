//! Reports rejected requests and connection errors to operators: a counter, a log line with client
//! and topic, and `last_error` in the client's record. The session sends the reason to the client.

use std::time::Duration;

use umbel_core::{ids::ClientId, message::Message, quota::Quota};

use super::{
    common::Common,
    diagnostics::{TraceEvent, TraceInput},
    metrics::{self, DropReason},
};
use crate::{limiter::EventLimiter, reason::ReasonCode};

/// Topics are truncated to this length in reports.
const TOPIC_CHARS_MAX: usize = 120;

/// A request that was refused, in part or as a whole.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rejection<'a> {
    /// The packet name or `will`. Used as a metric label.
    pub(crate) request: &'static str,
    /// The code sent to an MQTT 5 client.
    pub(crate) reason: ReasonCode,
    /// The topic or filter; may be empty.
    pub(crate) topic: &'a str,
    /// The error description, including the configuration key of a limit.
    pub(crate) detail: &'a str,
}

/// Rate limits for reporting rejections.
#[derive(Debug)]
pub(super) struct RejectionLimits {
    log_lines: EventLimiter,
    /// Limits updates of `last_error`, each of which is a storage write.
    last_error_writes: EventLimiter,
}

impl RejectionLimits {
    pub(super) fn new() -> Self {
        Self {
            log_lines: EventLimiter::new(Duration::from_secs(10), 20),
            last_error_writes: EventLimiter::new(Duration::from_mins(1), 100),
        }
    }
}

impl Common {
    /// Counts and reports a rejection.
    pub(crate) fn rejected(&self, client: &ClientId, rejection: Rejection<'_>) {
        metrics::rejected(rejection.request, rejection.reason);
        self.report_rejection(Some(client), rejection);
    }

    /// Counts and reports a message that was delivered but not retained.
    pub(crate) fn report_not_retained(&self, message: &Message) {
        let rejection = Rejection {
            request: "retain",
            reason: ReasonCode::QuotaExceeded,
            topic: &message.topic,
            detail: "delivered, but not retained: a quota is exceeded",
        };
        metrics::rejected(rejection.request, rejection.reason);
        self.report_rejection(message.publisher.as_ref(), rejection);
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
        self.report_rejection(Some(client), rejection);
    }

    /// Counts and reports messages dropped because a client's queue is full.
    pub(crate) fn record_queue_overflow(&self, client: &ClientId, topic: &str, count: usize) {
        if count == 0 {
            return;
        }
        metrics::dropped(DropReason::QueueFull, count);
        self.report_full_queue(client, topic);
    }

    pub(crate) fn report_full_queue(&self, client: &ClientId, topic: &str) {
        let rejection = Rejection {
            request: "delivery",
            reason: ReasonCode::QuotaExceeded,
            topic,
            detail: "mqtt.queue_messages_max or mqtt.queue_bytes_max is reached",
        };
        self.report_rejection(Some(client), rejection);
    }

    /// `client` is `None` for the cluster's own messages.
    fn report_rejection(&self, client: Option<&ClientId>, rejection: Rejection<'_>) {
        let Rejection {
            request,
            reason,
            topic,
            detail,
        } = rejection;
        // The result of a CONNECT is traced during admission.
        if let Some(client) = client.filter(|_| request != "connect") {
            self.tracer.record(client.as_str(), || {
                let detail = format!("{request}: {}: {detail}", reason.label());
                TraceInput::new(TraceEvent::Refused, topic, detail)
            });
        }

        let now = self.clock.tick();
        let subject = (client, request, reason.value());
        let truncated_topic = || topic.chars().take(TOPIC_CHARS_MAX).collect::<String>();
        if let Some(suppressed) = self.rejection_limits.log_lines.allow(subject, now) {
            let client = client.map_or("", ClientId::as_str);
            let topic = truncated_topic();
            let reason = reason.label();
            tracing::info!(
                client,
                request,
                topic,
                reason,
                detail,
                more = suppressed,
                "request rejected"
            );
        }

        if let Some(client) = client
            && self
                .rejection_limits
                .last_error_writes
                .allow(subject, now)
                .is_some()
        {
            let separator = if topic.is_empty() { "" } else { ": " };
            let message = format!(
                "{request} refused: {detail}{separator}{}",
                truncated_topic()
            );
            self.record_last_error(client, message);
        }
    }

    /// Stores the cause of a connection failure in the client's record.
    pub(crate) fn connection_failed(&self, client: &ClientId, cause: &'static str) {
        let now = self.clock.tick();
        if self
            .rejection_limits
            .last_error_writes
            .allow((client, cause), now)
            .is_some()
        {
            self.record_last_error(client, format!("connection closed: {cause}"));
        }
    }

    pub(super) fn connect_rejected(&self, device: &ClientId, reason: &str) {
        let now = self.clock.tick();
        if self
            .rejection_limits
            .last_error_writes
            .allow((device, reason), now)
            .is_some()
        {
            self.record_last_error(device, format!("connect refused: {reason}"));
        }
    }

    fn record_last_error(&self, client: &ClientId, message: String) {
        if let Some(fleet) = self.fleet() {
            fleet.record_error(client, message);
        }
    }
}
