//! Topic aliases, both ways (MQTT 5.0, 3.3.2.3.4). They live as long as the connection.

use std::{collections::BTreeMap, num::NonZeroU16};

#[derive(Debug, Default)]
pub(super) struct Aliases {
    /// Aliases that the client defined.
    inbound: BTreeMap<NonZeroU16, Box<str>>,
    /// Aliases that the server defined. The first topics get them, and they are never evicted.
    outbound: BTreeMap<Box<str>, NonZeroU16>,
}

/// The form in which a topic is sent to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TopicEncoding {
    /// The topic name.
    Full,
    /// The topic name and a new alias.
    Introduce(NonZeroU16),
    /// Only the alias.
    Known(NonZeroU16),
}

impl Aliases {
    /// Stores an alias that the client defined.
    pub(super) fn insert_inbound(&mut self, alias: NonZeroU16, topic: &str) {
        self.inbound.insert(alias, Box::from(topic));
    }

    /// Returns the topic of an inbound alias.
    pub(super) fn resolve(&self, alias: NonZeroU16) -> Option<&str> {
        self.inbound.get(&alias).map(AsRef::as_ref)
    }

    /// Chooses the form of a topic for a client that accepts aliases up to `alias_max`.
    pub(super) fn name(&self, topic: &str, alias_max: u16) -> TopicEncoding {
        if let Some(alias) = self.outbound.get(topic) {
            return TopicEncoding::Known(*alias);
        }
        let next_alias = u16::try_from(self.outbound.len() + 1).unwrap_or(u16::MAX);
        match NonZeroU16::new(next_alias) {
            Some(alias) if next_alias <= alias_max => TopicEncoding::Introduce(alias),
            _ => TopicEncoding::Full,
        }
    }

    /// Records that an alias was sent with its topic.
    pub(super) fn insert_outbound(&mut self, topic: &str, alias: NonZeroU16) {
        self.outbound.insert(Box::from(topic), alias);
    }
}
