//! The delivery of one message through a channel.
//!
//! The storage format is positional: only append fields and variants, and add a new format version
//! when you do.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Alert, finding::one_line};
use crate::{
    backoff::{Backoff, Jitter},
    ids::Name,
    time::Timestamp,
};

const RETRY_BACKOFF: Backoff = Backoff {
    first: Duration::from_secs(1),
    max: Duration::from_mins(5),
    jitter: Jitter::None,
};
/// Upper bound on the retry delay that a server can request.
const RETRY_AFTER_MAX: Duration = Duration::from_hours(1);
/// Time after which an undelivered message fails permanently.
const DELIVERY_TIMEOUT: Duration = Duration::from_hours(24);

/// The kind of an alert notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Event {
    Firing,
    /// The alert is still firing and unacknowledged.
    Reminder,
    Resolved,
}

impl Event {
    /// Returns the name used in messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Firing => "firing",
            Self::Reminder => "reminder",
            Self::Resolved => "resolved",
        }
    }
}

/// The notification state of one alert on one channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum NotificationState {
    /// A notification has been due since this time.
    Due(Event, Timestamp),
    /// A delivery was created at this time.
    Notified(Timestamp),
    /// The delivery failed permanently at this time, with this channel revision.
    Failed(Timestamp, u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeliveryStatus {
    /// In flight, or waiting for a retry.
    Sending,
    Delivered,
    /// Rejected, or timed out.
    Failed,
}

impl DeliveryStatus {
    /// Returns the name used in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Sending => "sending",
            Self::Delivered => "delivered",
            Self::Failed => "failed",
        }
    }
}

/// The error of a delivery attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeliveryError {
    /// Shown to users. Never contains a secret.
    pub detail: String,
    /// A retry would fail again.
    pub is_permanent: bool,
    /// The retry delay that the server requested.
    pub retry_after: Option<Duration>,
}

impl DeliveryError {
    /// Creates a retryable error.
    pub fn transient(detail: impl Into<String>) -> Self {
        Self {
            detail: detail.into(),
            is_permanent: false,
            retry_after: None,
        }
    }

    /// Creates an error that retrying cannot fix.
    pub fn permanent(detail: impl Into<String>) -> Self {
        Self {
            is_permanent: true,
            ..Self::transient(detail)
        }
    }
}

/// An entry in the delivery log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    /// Never reused.
    pub id: u64,
    pub channel: Name,
    /// The revision of the channel at the last attempt.
    pub revision: u64,
    /// Alert IDs and their events. Empty for a test message.
    pub events: Vec<(u64, Event)>,
    /// The first line of the message.
    pub title: String,
    pub created_at: Timestamp,
    pub status: DeliveryStatus,
    pub attempts: u32,
    /// The time at which the last attempt ended.
    pub last_attempt_at: Option<Timestamp>,
    pub next_attempt_at: Option<Timestamp>,
    /// The error of the last failed attempt.
    pub error: Option<String>,
}

impl Delivery {
    /// Creates a delivery without an ID or any attempts.
    pub fn new(channel: Name, title: &str, now: Timestamp) -> Self {
        Self {
            id: 0,
            channel,
            revision: 0,
            events: Vec::new(),
            title: one_line(title),
            created_at: now,
            status: DeliveryStatus::Sending,
            attempts: 0,
            last_attempt_at: None,
            next_attempt_at: None,
            error: None,
        }
    }

    /// Records the result of an attempt and schedules the next one.
    pub fn record_attempt(&mut self, outcome: Result<(), DeliveryError>, now: Timestamp) {
        let backoff = RETRY_BACKOFF.delay(self.attempts, 0);
        self.attempts += 1;
        self.last_attempt_at = Some(now);
        self.next_attempt_at = None;

        let Err(error) = outcome else {
            self.status = DeliveryStatus::Delivered;
            return;
        };
        self.error = Some(one_line(&error.detail));
        if error.is_permanent || now.since(self.created_at) >= DELIVERY_TIMEOUT {
            self.status = DeliveryStatus::Failed;
        } else {
            let retry_after = error.retry_after.unwrap_or_default().min(RETRY_AFTER_MAX);
            self.next_attempt_at = Some(now + backoff.max(retry_after));
        }
    }
}

/// The content of a delivery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notification {
    pub delivery: Delivery,
    /// The current state of the alerts, most severe first.
    pub alerts: Vec<(Event, Alert)>,
}

impl Notification {
    /// Returns a key that is unique to the delivery and stable across retries, so that receivers
    /// can deduplicate.
    pub fn idempotency_key(&self) -> String {
        let Delivery { id, created_at, .. } = &self.delivery;
        format!("umbel-{}-{id}", created_at.millis())
    }
}

impl Alert {
    /// Returns a one-line description of an event. If the alert has resolved since, a firing event
    /// uses the summary from when it fired.
    pub fn headline(&self, event: Event) -> String {
        let firing_detail = self
            .timeline
            .get(1)
            .and_then(|transition| transition.detail.as_deref());
        let resolved_detail = self
            .timeline
            .last()
            .and_then(|transition| transition.detail.as_deref());
        let detail = match event {
            Event::Firing | Event::Reminder => firing_detail.filter(|_| !self.is_open()),
            Event::Resolved => resolved_detail,
        };
        let label = event.as_str().to_uppercase();
        format!("[{label}] {}", detail.unwrap_or(&self.evidence.summary))
    }
}
