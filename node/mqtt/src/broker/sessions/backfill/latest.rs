//! The latest message that a session received on each topic, tracked during and shortly after a
//! backfill.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
};

use umbel_core::{
    message::{Message, Qos},
    time::Timestamp,
};

use crate::broker::{delivery::Delivery, ticket::Pending};

/// Maximum number of tracked topics.
pub(super) const TOPICS_MAX: usize = 10_000;

#[derive(Debug, Default)]
pub(super) struct Latest {
    topics: BTreeMap<String, TopicEntry>,
    /// Logical clock over messages and subscriptions.
    position: u64,
    /// Backfilled entries up to this position expire in the next round.
    expiry_position: u64,
}

#[derive(Debug)]
struct TopicEntry {
    position: u64,
    received_at: Timestamp,
    /// Set if the message was backfilled and may still arrive live.
    backfilled: Option<Backfilled>,
}

#[derive(Debug)]
struct Backfilled {
    /// Fingerprint that distinguishes messages of one topic.
    fingerprint: u64,
    qos: Qos,
    /// The outcome of storing the message in the session.
    commit: Pending,
}

impl Latest {
    /// Advances the logical clock.
    pub(super) const fn next_position(&mut self) -> u64 {
        self.position += 1;
        self.position
    }

    /// Records a live message. Returns false if the topic limit is reached.
    pub(super) fn record_live(&mut self, topic: &str, received_at: Timestamp) -> bool {
        let position = self.next_position();
        let entry = TopicEntry {
            position,
            received_at,
            backfilled: None,
        };
        self.put(topic, entry)
    }

    fn put(&mut self, topic: &str, entry: TopicEntry) -> bool {
        if let Some(existing) = self.topics.get_mut(topic) {
            *existing = entry;
        } else if self.topics.len() < TOPICS_MAX {
            self.topics.insert(topic.to_owned(), entry);
        } else {
            return false;
        }
        true
    }

    /// Returns whether this or a later message of the topic arrived live after position `start_position`.
    pub(super) fn covers(&self, retained: &Message, start_position: u64) -> bool {
        self.topics.get(&retained.topic).is_some_and(|entry| {
            entry.backfilled.is_none()
                && entry.position > start_position
                && entry.received_at >= retained.received_at
        })
    }

    /// Records a backfilled message that may also arrive live.
    pub(super) fn record_backfilled(&mut self, retained: &Delivery, commit: &Pending) {
        let position = self.next_position();
        let entry = TopicEntry {
            position,
            received_at: retained.message.received_at,
            backfilled: Some(Backfilled {
                fingerprint: compute_fingerprint(retained),
                qos: retained.qos,
                commit: commit.clone(),
            }),
        };
        // At the topic limit, the message may arrive twice.
        self.put(&retained.message.topic, entry);
    }

    /// If this message was backfilled and is still the topic's latest, returns the outcome of
    /// storing it.
    pub(super) fn take_duplicate(&mut self, delivery: &Delivery) -> Option<Pending> {
        let entry = self.topics.get_mut(&delivery.message.topic)?;
        let is_duplicate = |backfilled: &mut Backfilled| {
            let is_lost = backfilled
                .commit
                .outcome_if_ready()
                .is_some_and(|outcome| !outcome.is_done());
            !is_lost
                && backfilled.qos >= delivery.qos
                && backfilled.fingerprint == compute_fingerprint(delivery)
        };
        let backfilled = entry.backfilled.take_if(is_duplicate)?;
        self.position += 1;
        entry.position = self.position;
        Some(backfilled.commit)
    }

    /// Replaces [`Self::record_live`] after the backfill has ended. Later messages of the topic
    /// count as new.
    pub(super) fn forget(&mut self, topic: &str) {
        self.topics.remove(topic);
    }

    /// Drops the live entries after the backfill has ended.
    pub(super) fn drop_live_entries(&mut self) {
        self.topics.retain(|_, entry| entry.backfilled.is_some());
    }

    /// Drops the backfilled entries that are older than one round.
    pub(super) fn expire_backfilled(&mut self) {
        let expiry_position = std::mem::replace(&mut self.expiry_position, self.position);
        self.topics
            .retain(|_, entry| entry.backfilled.is_none() || entry.position > expiry_position);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    /// Drops all entries. Used at the topic limit.
    pub(super) fn clear(&mut self) {
        self.topics = BTreeMap::new();
    }
}

/// Identical messages on one topic in the same millisecond have the same fingerprint. Only one of
/// them is suppressed.
fn compute_fingerprint(delivery: &Delivery) -> u64 {
    let message = &delivery.message;
    let mut hasher = DefaultHasher::new();
    message.received_at.hash(&mut hasher);
    message.publisher.hash(&mut hasher);
    message.payload.hash(&mut hasher);
    delivery.subscription_ids.hash(&mut hasher);
    hasher.finish()
}
