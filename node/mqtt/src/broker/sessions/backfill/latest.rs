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
    place: u64,
    /// Backfilled entries up to this position expire in the next round.
    awaited: u64,
}

#[derive(Debug)]
struct TopicEntry {
    place: u64,
    accepted: Timestamp,
    /// Set if the message was backfilled and may still arrive live.
    copy: Option<Backfilled>,
}

#[derive(Debug)]
struct Backfilled {
    /// Fingerprint that distinguishes messages of one topic.
    print: u64,
    qos: Qos,
    /// The outcome of storing the message in the session.
    kept: Pending,
}

impl Latest {
    /// Advances the logical clock.
    pub(super) const fn next_position(&mut self) -> u64 {
        self.place += 1;
        self.place
    }

    /// Records a live message. Returns false if the topic limit is reached.
    pub(super) fn record_live(&mut self, topic: &str, accepted: Timestamp) -> bool {
        let place = self.next_position();
        let had = TopicEntry {
            place,
            accepted,
            copy: None,
        };
        self.put(topic, had)
    }

    fn put(&mut self, topic: &str, had: TopicEntry) -> bool {
        if let Some(known) = self.topics.get_mut(topic) {
            *known = had;
        } else if self.topics.len() < TOPICS_MAX {
            self.topics.insert(topic.to_owned(), had);
        } else {
            return false;
        }
        true
    }

    /// Returns whether this or a later message of the topic arrived live after position `since`.
    pub(super) fn covers(&self, retained: &Message, since: u64) -> bool {
        self.topics.get(&retained.topic).is_some_and(|had| {
            had.copy.is_none() && had.place > since && had.accepted >= retained.received_at
        })
    }

    /// Records a backfilled message that may also arrive live.
    pub(super) fn record_backfilled(&mut self, retained: &Delivery, kept: &Pending) {
        let place = self.next_position();
        let had = TopicEntry {
            place,
            accepted: retained.message.received_at,
            copy: Some(Backfilled {
                print: compute_fingerprint(retained),
                qos: retained.qos,
                kept: kept.clone(),
            }),
        };
        // At the topic limit, the message may arrive twice.
        self.put(&retained.message.topic, had);
    }

    /// If this message was backfilled and is still the topic's latest, returns the outcome of
    /// storing it.
    pub(super) fn take_duplicate(&mut self, delivery: &Delivery) -> Option<Pending> {
        let had = self.topics.get_mut(&delivery.message.topic)?;
        let is_it = |copy: &mut Backfilled| {
            let is_lost = copy.kept.known().is_some_and(|kept| !kept.is_done());
            !is_lost && copy.qos >= delivery.qos && copy.print == compute_fingerprint(delivery)
        };
        let copy = had.copy.take_if(is_it)?;
        self.place += 1;
        had.place = self.place;
        Some(copy.kept)
    }

    /// Replaces [`Self::record_live`] after the backfill has ended. Later messages of the topic
    /// count as new.
    pub(super) fn forget(&mut self, topic: &str) {
        self.topics.remove(topic);
    }

    /// Drops the live entries after the backfill has ended.
    pub(super) fn drop_live_entries(&mut self) {
        self.topics.retain(|_, had| had.copy.is_some());
    }

    /// Drops the backfilled entries that are older than one round.
    pub(super) fn expire_backfilled(&mut self) {
        let awaited = std::mem::replace(&mut self.awaited, self.place);
        self.topics
            .retain(|_, had| had.copy.is_none() || had.place > awaited);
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
