//! Tracks which connection last wrote each retained topic, to reject late writes.
//!
//! A gateway that was paused or partitioned continues with messages that it had already read. Its
//! clients may have reconnected elsewhere and published newer ones, which must not be replaced. The
//! topic's owner remembers the writer only while a client's epochs are sure to be comparable: a
//! client's record outlives it by an hour. The next owner reads the writer from the topic's row, so
//! a cleared topic keeps a tombstone for the same time. The tombstone also rejects older retries.

use std::{collections::HashMap, time::Duration};

use tokio::time::Instant;
use umbel_core::{
    ids::{ClientId, SessionEpoch},
    message::Message,
};

/// A topic is remembered for this long, and for twice as long at most.
const WRITER_RETENTION: Duration = Duration::from_mins(15);

/// Maximum number of topics per generation, at about 150 bytes each. At the limit, the older
/// generation is dropped early.
const TOPICS_MAX: usize = 20_000;

#[derive(Debug)]
struct Writer {
    /// `None` if only the API or the cluster has written the topic.
    connection: Option<(ClientId, SessionEpoch)>,
    has_cleared: bool,
}

#[derive(Debug)]
pub(super) struct Writers {
    recent: HashMap<String, Writer>,
    previous: HashMap<String, Writer>,
    rotated_at: Instant,
    /// Cleared topics that are not remembered any more.
    evicted_topics: Vec<String>,
}

impl Writers {
    pub(super) fn new() -> Self {
        Self {
            recent: HashMap::new(),
            previous: HashMap::new(),
            rotated_at: Instant::now(),
            evicted_topics: Vec::new(),
        }
    }

    /// Returns whether a newer connection of the same client has written or cleared the topic.
    pub(super) fn is_late(&self, message: &Message) -> bool {
        let (Some(client), Some(epoch)) = (&message.publisher, message.publisher_epoch()) else {
            return false;
        };
        let entry = self.writer(&message.topic);
        entry
            .and_then(|entry| entry.connection.as_ref())
            .is_some_and(|(writer, newest_epoch)| writer == client && *newest_epoch > epoch)
    }

    /// Records the writer of a message.
    pub(super) fn record(&mut self, message: &Message, now: Instant) {
        let connection = match (&message.publisher, message.publisher_epoch()) {
            (Some(client), Some(epoch)) => Some((client.clone(), epoch)),
            _ if message.payload.is_empty() => self
                .writer(&message.topic)
                .and_then(|existing| existing.connection.clone()),
            _ => return,
        };

        if self.is_due(now) || self.recent.len() >= TOPICS_MAX {
            self.rotate(now);
        }
        let writer = Writer {
            connection,
            has_cleared: message.payload.is_empty(),
        };
        match self.recent.get_mut(&message.topic) {
            Some(existing) => *existing = writer,
            None => {
                self.recent.insert(message.topic.clone(), writer);
            },
        }
    }

    /// Records a message or tombstone found during shard recovery.
    pub(super) fn record_recovered(&mut self, message: &Message, age: Duration, now: Instant) {
        if age < WRITER_RETENTION {
            self.record(message, now);
        } else if message.payload.is_empty() {
            self.evicted_topics.push(message.topic.clone());
        }
    }

    /// Whether [`Self::forget`] has something to do.
    pub(super) fn may_forget(&self, now: Instant) -> bool {
        !self.evicted_topics.is_empty() || self.is_due(now)
    }

    /// Drops old entries. Returns up to `limit` topics whose tombstones can be deleted.
    pub(super) fn forget(&mut self, limit: usize, now: Instant) -> Vec<String> {
        if self.is_due(now) {
            self.rotate(now);
        }
        let keep_count = self.evicted_topics.len().saturating_sub(limit);
        let mut topics = self.evicted_topics.split_off(keep_count);
        topics.retain(|topic| self.writer(topic).is_none());
        topics
    }

    fn is_due(&self, now: Instant) -> bool {
        now - self.rotated_at >= WRITER_RETENTION
    }

    fn rotate(&mut self, now: Instant) {
        let recent = std::mem::take(&mut self.recent);
        let oldest = std::mem::replace(&mut self.previous, recent);
        let cleared = oldest.into_iter().filter(|(_, writer)| writer.has_cleared);
        self.evicted_topics.extend(cleared.map(|(topic, _)| topic));
        self.rotated_at = now;
    }

    fn writer(&self, topic: &str) -> Option<&Writer> {
        self.recent.get(topic).or_else(|| self.previous.get(topic))
    }
}

#[cfg(test)]
mod tests {
    use umbel_core::{message::Qos, time::Timestamp};

    use super::*;

    fn message(topic: &str, client: &str, epoch: u64) -> Message {
        let (payload, now) = (bytes::Bytes::new(), Timestamp::default());
        Message {
            publisher: ClientId::parse(client).ok(),
            epoch: SessionEpoch(epoch),
            ..Message::from_cluster(topic.to_owned(), payload, Qos::AtLeastOnce, now)
        }
    }

    #[test]
    fn only_an_older_connection_of_the_same_client_is_late_and_only_for_a_while() {
        let mut writers = Writers::new();
        let start = Instant::now();
        writers.record(&message("t", "a", 7), start);
        assert!(writers.is_late(&message("t", "a", 6)));
        for other in [("t", "a", 7), ("t", "b", 6), ("u", "a", 6)] {
            assert!(!writers.is_late(&message(other.0, other.1, other.2)));
        }
        writers.record(&message("u", "a", 7), start + WRITER_RETENTION);
        assert!(writers.is_late(&message("t", "a", 6)));
        writers.record(&message("u", "a", 7), start + 2 * WRITER_RETENTION);
        assert!(!writers.is_late(&message("t", "a", 6)));
        assert!(writers.is_late(&message("u", "a", 6)));
    }

    #[test]
    fn a_cleared_topic_needs_its_row_as_long_as_it_is_remembered() {
        let mut writers = Writers::new();
        let start = Instant::now();
        for topic in ["cleared", "again"] {
            writers.record(&message(topic, "a", 7), start);
        }
        let age = WRITER_RETENTION * 2;
        writers.record_recovered(&message("found", "a", 7), age, start);
        assert_eq!(writers.forget(9, start), ["found"]);
        writers.record(&message("again", "a", 7), start + WRITER_RETENTION);
        assert!(!writers.may_forget(start + WRITER_RETENTION));
        assert!(writers.may_forget(start + 2 * WRITER_RETENTION));
        assert_eq!(writers.forget(9, start + 2 * WRITER_RETENTION), ["cleared"]);
        assert!(writers.is_late(&message("again", "a", 6)));
    }

    #[test]
    fn the_number_of_tracked_topics_is_bounded() {
        let mut writers = Writers::new();
        let now = Instant::now();
        for number in 0..3 * TOPICS_MAX {
            writers.record(&message(&number.to_string(), "a", 7), now);
        }
        assert!(writers.recent.len() + writers.previous.len() <= 2 * TOPICS_MAX);
        assert!(writers.is_late(&message(&(2 * TOPICS_MAX).to_string(), "a", 6)));
    }
}
