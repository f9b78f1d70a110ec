//! The retained messages that a broker replays after each SUBSCRIBE. The replay restores missed
//! states, because brokers queue no QoS 0 messages.

use std::{collections::HashMap, hash::BuildHasher as _, time::Duration};

use rumqttc::v5::mqttbytes::{QoS, v5::Publish};
use tokio::time::timeout;
use umbel_core::{
    message::Message,
    sinks::{Bridge, MqttVersion},
    topic::Filter,
};

use crate::host::Host;

const TOPICS_MAX: usize = 1_000_000;
/// A backlog of this size may fill the broker's in-flight window, and continue after the SUBACK.
const LONG_BACKLOG: usize = 10;
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq)]
enum TopicState {
    /// MQTT 3.1.1 has delivered a message without the flag.
    Unflagged,
    /// The hash of the last retained payload before the SUBACK.
    Queued(u64),
    Replayed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disposition {
    Publish,
    Skip,
    SkipIfStored,
}

pub(super) fn replays_at_each_connect(bridge: &Bridge) -> bool {
    // Umbel retains nothing on reserved topics, so it would apply each replay again.
    let has_reserved_topics = bridge
        .inbound
        .iter()
        .any(|mapping| mapping.prefix.contains('$') || mapping.filter.as_str().contains('$'));
    bridge.version == MqttVersion::V311 || (bridge.refresh_retained && !has_reserved_topics)
}

/// The topics of one connection, by hash.
pub(super) struct RetainedTopics {
    topics: HashMap<u64, TopicState>,
    is_v311: bool,
    expects_replay: bool,
    /// New subscriptions, which get a replay in any case.
    pub(super) added_filters: Vec<Filter>,
    pub(super) is_subscribed: bool,
    /// The number of messages before the SUBACK.
    messages_before_suback: usize,
}

impl RetainedTopics {
    pub(super) fn new(bridge: &Bridge) -> Self {
        Self {
            topics: HashMap::new(),
            is_v311: bridge.version == MqttVersion::V311,
            expects_replay: replays_at_each_connect(bridge),
            added_filters: Vec::new(),
            is_subscribed: false,
            messages_before_suback: 0,
        }
    }

    /// Detects a replay. Also restores the retain flag, which MQTT 3.1.1 sets only in a replay.
    pub(super) fn classify(&mut self, packet: &mut Publish) -> Disposition {
        self.messages_before_suback += usize::from(!self.is_subscribed);
        let is_added = self
            .added_filters
            .iter()
            .any(|filter| str::from_utf8(&packet.topic).is_ok_and(|topic| filter.matches(topic)));
        if !self.expects_replay && !is_added {
            return Disposition::Publish;
        }

        if !self.is_v311 && !packet.retain {
            return Disposition::Publish;
        }

        let topic = self.topics.hasher().hash_one(&packet.topic);
        if self.topics.len() >= TOPICS_MAX && !self.topics.contains_key(&topic) {
            // Nothing would replace the retained message.
            packet.retain &= !self.is_v311;
            return Disposition::Publish;
        }
        if !packet.retain {
            let state = *self.topics.entry(topic).or_insert(TopicState::Unflagged);
            packet.retain = state == TopicState::Replayed || packet.payload.is_empty();
            return Disposition::Publish;
        }

        let queued_state = TopicState::Queued(self.topics.hasher().hash_one(&packet.payload));
        if !self.is_v311 && !self.is_subscribed {
            self.topics.insert(topic, queued_state);
            return Disposition::Publish;
        }

        // In MQTT 5, a queued message looks like a replay. A duplicate is better than a loss.
        let is_replay = self.is_v311
            || packet.qos == QoS::AtMostOnce
            || self.messages_before_suback < LONG_BACKLOG;
        match self.topics.insert(topic, TopicState::Replayed) {
            None if is_replay => Disposition::SkipIfStored,
            Some(state) if is_replay && state == queued_state => Disposition::Skip,
            _ => Disposition::Publish,
        }
    }
}

/// Returns whether this cluster retains the same message from the same bridge.
pub(super) async fn is_stored(host: &dyn Host, message: Option<Message>) -> bool {
    let Some(message) = message else {
        return false;
    };
    let stored = timeout(LOOKUP_TIMEOUT, host.retained(&message.topic)).await;
    stored.ok().flatten().is_some_and(|stored| {
        stored.payload == message.payload && stored.publisher == message.publisher
    })
}
