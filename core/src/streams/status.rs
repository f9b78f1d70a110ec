//! Stream status, per node or aggregated.
//!
//! These types are sent between nodes, so new fields must be added at the end.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

use crate::{ids::ClientId, json::truncate_for_display, message::Message, time::Timestamp};

/// Bytes of a payload that are kept as a sample.
const SAMPLE_BYTES: usize = 256;

/// Counters of a stream since node startup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// Messages that matched the stream.
    pub messages: u64,
    /// Reports decoded from them.
    pub reports: u64,
    /// Messages that failed to decode, fully or partly.
    pub failures: u64,
    /// Reports that reached neither latest values nor history.
    pub dropped: u64,
    pub last_message_at: Option<Timestamp>,
    pub last_failure: Option<Failure>,
}

/// A sample of a failure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    pub at: Timestamp,
    /// Human-readable description.
    pub reason: String,
    /// The message's topic, if still available.
    pub topic: Option<String>,
    /// The publisher.
    pub client: Option<ClientId>,
    /// The start of the payload.
    pub payload: Vec<u8>,
}

impl Failure {
    /// Creates a failure for a report whose message is no longer available.
    pub const fn new(at: Timestamp, reason: String) -> Self {
        Self {
            at,
            reason,
            topic: None,
            client: None,
            payload: Vec::new(),
        }
    }

    pub fn from_message(message: &Message, reason: String) -> Self {
        let is_long = message.topic.len() > SAMPLE_BYTES;
        let topic = is_long.then(|| truncate_for_display(&message.topic));
        Self {
            topic: topic.or_else(|| Some(message.topic.clone())),
            client: message.publisher.clone(),
            payload: message.payload.iter().take(SAMPLE_BYTES).copied().collect(),
            ..Self::new(message.received_at, reason)
        }
    }
}

impl AddAssign for Status {
    fn add_assign(&mut self, other: Self) {
        self.messages += other.messages;
        self.reports += other.reports;
        self.failures += other.failures;
        self.dropped += other.dropped;
        self.last_message_at = self.last_message_at.max(other.last_message_at);
        let failures = self
            .last_failure
            .take()
            .into_iter()
            .chain(other.last_failure);
        self.last_failure = failures.max_by_key(|failure| failure.at);
    }
}
