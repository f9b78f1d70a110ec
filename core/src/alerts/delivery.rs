//! One message on its way through a channel, and what became of it.
//!
//! Made for storage formats without names: fields and variants are only ever added at the end, with a new format.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Alert, finding::one_line};
use crate::{
    backoff::{Backoff, Jitter},
    ids::Name,
    time::Timestamp,
};

/// Between the attempts of a delivery.
const RETRIES: Backoff = Backoff {
    first: Duration::from_secs(1),
    max: Duration::from_mins(5),
    jitter: Jitter::None,
};
/// A server that asks for a longer pause is asked again after this.
const RETRY_AFTER_MAX: Duration = Duration::from_hours(1);
/// A message that could not be sent for so long is given up.
const GIVE_UP_AFTER: Duration = Duration::from_hours(24);

/// What a channel is told of an alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Event {
    /// It fires.
    Firing,
    /// It still does, and nobody has acknowledged it.
    Reminder,
    /// It is over.
    Resolved,
}

impl Event {
    /// The word in messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Firing => "firing",
            Self::Reminder => "reminder",
            Self::Resolved => "resolved",
        }
    }
}

/// What stands between an alert and a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Notice {
    /// It has to be told this, since then.
    Due(Event, Timestamp),
    /// A delivery was made then.
    Told(Timestamp),
    /// That failed for good, then and with this revision of the channel.
    Failed(Timestamp, u64),
}

/// How far a delivery is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeliveryStatus {
    /// It is being sent, or will be again.
    Sending,
    /// The other side has taken it.
    Delivered,
    /// It was refused, or given up.
    Failed,
}

impl DeliveryStatus {
    /// The word of the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Sending => "sending",
            Self::Delivered => "delivered",
            Self::Failed => "failed",
        }
    }
}

/// Why an attempt did not deliver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// For people. Never a secret.
    pub detail: String,
    /// Whether the same again would fail again.
    pub is_permanent: bool,
    /// The pause that the server asked for.
    pub retry_after: Option<Duration>,
}

impl Failure {
    /// It may work later.
    pub fn transient(detail: impl Into<String>) -> Self {
        Self {
            detail: detail.into(),
            is_permanent: false,
            retry_after: None,
        }
    }

    /// It will not work until somebody changes something.
    pub fn permanent(detail: impl Into<String>) -> Self {
        Self {
            is_permanent: true,
            ..Self::transient(detail)
        }
    }
}

/// An entry of the log of deliveries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    /// Its number, never used again.
    pub id: u64,
    /// Through which channel.
    pub channel: Name,
    /// The revision of the channel at the last attempt.
    pub revision: u64,
    /// What it tells of which alerts; nothing if it is a test.
    pub events: Vec<(u64, Event)>,
    /// The first line of its message.
    pub title: String,
    /// When it was made.
    pub created_at: Timestamp,
    /// How far it is.
    pub status: DeliveryStatus,
    /// How often it was tried.
    pub attempts: u32,
    /// When that ended last.
    pub last_attempt_at: Option<Timestamp>,
    /// When it is tried again.
    pub next_attempt_at: Option<Timestamp>,
    /// Why the last attempt failed that did.
    pub error: Option<String>,
}

impl Delivery {
    /// One that was not tried yet, and has no number.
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

    /// Notes how an attempt ended, and when the next is due.
    pub fn attempted(&mut self, outcome: Result<(), Failure>, now: Timestamp) {
        let pause = RETRIES.delay(self.attempts, 0);
        self.attempts += 1;
        self.last_attempt_at = Some(now);
        self.next_attempt_at = None;
        let Err(failure) = outcome else {
            self.status = DeliveryStatus::Delivered;
            return;
        };
        self.error = Some(one_line(&failure.detail));
        if failure.is_permanent || now.since(self.created_at) >= GIVE_UP_AFTER {
            self.status = DeliveryStatus::Failed;
        } else {
            let asked = failure.retry_after.unwrap_or_default().min(RETRY_AFTER_MAX);
            self.next_attempt_at = Some(now + pause.max(asked));
        }
    }
}

/// What a delivery has to say.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notification {
    /// Its entry in the log.
    pub delivery: Delivery,
    /// The alerts as they are now, the most urgent first.
    pub alerts: Vec<(Event, Alert)>,
}

impl Notification {
    /// The same for every attempt of a delivery, and for no other: receivers can tell a repetition by it.
    pub fn key(&self) -> String {
        let Delivery { id, created_at, .. } = &self.delivery;
        format!("umbel-{}-{id}", created_at.millis())
    }
}

impl Alert {
    /// The line that tells an event. That it fires is told as it was then, if it is over by now.
    pub fn headline(&self, event: Event) -> String {
        let fired = self.timeline.get(1).and_then(|step| step.detail.as_deref());
        let ended = self.timeline.last().and_then(|step| step.detail.as_deref());
        let then = match event {
            Event::Firing | Event::Reminder => fired.filter(|_| !self.is_open()),
            Event::Resolved => ended,
        };
        let word = event.as_str().to_uppercase();
        format!("[{word}] {}", then.unwrap_or(&self.evidence.summary))
    }
}
