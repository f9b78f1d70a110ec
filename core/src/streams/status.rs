//! How a stream is doing, on one node or on all.
//!
//! These values travel between nodes, so a field is only ever added at the end.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

use crate::{ids::ClientId, json::shown, message::Message, time::Timestamp};

/// Bytes of a payload that are kept as a sample.
const SAMPLE_BYTES: usize = 256;

/// What a stream did since its nodes started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// Messages that it took.
    pub messages: u64,
    /// Reports that came of them.
    pub reports: u64,
    /// Messages that did not decode, or not wholly.
    pub failures: u64,
    /// Reports that reached neither latest values nor history.
    pub dropped: u64,
    /// When it took a message last.
    pub last_message_at: Option<Timestamp>,
    /// What went wrong last.
    pub last_failure: Option<Failure>,
}

/// A sample of what went wrong.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// When.
    pub at: Timestamp,
    /// What, for people.
    pub reason: String,
    /// The topic of the message, if it was still at hand.
    pub topic: Option<String>,
    /// Its publisher.
    pub client: Option<ClientId>,
    /// The beginning of its payload.
    pub payload: Vec<u8>,
}

impl Failure {
    /// Of a report that has left its message behind.
    pub const fn new(at: Timestamp, reason: String) -> Self {
        Self {
            at,
            reason,
            topic: None,
            client: None,
            payload: Vec::new(),
        }
    }

    /// Of a message.
    pub fn of(message: &Message, reason: String) -> Self {
        let is_long = message.topic.len() > SAMPLE_BYTES;
        let topic = is_long.then(|| shown(&message.topic));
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
        let both = self
            .last_failure
            .take()
            .into_iter()
            .chain(other.last_failure);
        self.last_failure = both.max_by_key(|failure| failure.at);
    }
}
