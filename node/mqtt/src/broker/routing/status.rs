//! Messages of this node about itself. They go to the sessions of this node only: three nodes would otherwise answer
//! one subscriber with three numbers.

use std::sync::{Arc, atomic::Ordering};

use bytes::Bytes;
use umbel_core::{
    message::{Message, Qos},
    share::Standing,
    topic::Filter,
};

use super::{Routing, router::Scope};
use crate::broker::retry::Patience;

const ROOT: &str = "$SYS";

impl Routing {
    /// Whether a session of this node would get a message of this topic.
    pub(crate) fn is_status_wanted(&self, topic: &str) -> bool {
        self.router.is_wanted(topic)
    }

    /// Whether somebody subscribed since the last call, and waits for the first values.
    pub(crate) fn take_status_asked(&self) -> bool {
        self.status_asked.swap(false, Ordering::Relaxed)
    }

    /// Sends a value to the sessions of this node that subscribed to its topic. It is not kept for anybody.
    pub(crate) fn publish_status(&self, topic: String, value: String) {
        let mut shared = Vec::new();
        let mut receivers = self.router.receivers(&topic, None, &Scope::ALL, |group| {
            shared.push(group.clone());
        });
        for filter in &shared {
            let connected = self.router.members(filter, |_| true, Standing::Busy);
            receivers.extend(connected.into_iter().next());
        }
        let message = Message::from_cluster(
            topic,
            Bytes::from(value),
            Qos::AtMostOnce,
            self.common.now(),
        );
        let message = Arc::new(message);
        let mut batch = self.batch(Patience::Never);
        for receiver in receivers {
            self.give(&message, receiver, &mut batch);
        }
        drop(batch.commit());
    }

    pub(crate) fn note_status_asked(&self, filter: &Filter) {
        if filter.pattern().starts_with(ROOT) {
            self.status_asked.store(true, Ordering::Relaxed);
        }
    }
}
