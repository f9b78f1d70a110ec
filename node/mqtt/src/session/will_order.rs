//! Reports the messages that the connection's will must not overtake.

use std::num::NonZeroU16;

use umbel_actors::PublishAdmission;
use umbel_core::{message::Message, time::Timestamp};

use super::{Session, reply::AckKind};
use crate::broker::Pending;

/// Time after which a QoS 0 message is assumed to have arrived.
const QOS0_TRANSIT_SECONDS: u16 = 8;

impl Session {
    /// QoS 0 has no acknowledgment, so the work continues in the background.
    pub(super) fn accept_at_most_once(&mut self, message: Message, admission: PublishAdmission) {
        self.disconnect_options.last_qos0_second = Some(wrapping_second(message.received_at));
        // Requests on reserved topics wait for their service, and not for their delivery.
        let holds_will = self.disconnect_options.orders_will && !message.topic.starts_with('$');

        let effect = self
            .connections
            .accept(message, self.author(), false, admission);
        if holds_will && matches!(effect, Pending::Waiting(_)) {
            let id = (self.client().clone(), self.epoch);
            self.connections.routing.hold_will(id, effect.outcome());
        }
    }

    /// Delays the will while messages of this closing connection are in flight.
    pub(super) fn hold_will(&self) {
        let publishes: Vec<_> = self
            .replies
            .iter()
            .filter(|reply| matches!(reply.kind, AckKind::PubAck(_) | AckKind::PubRec(_)))
            .map(|reply| reply.effect.clone())
            .collect();
        let has_recent_qos0 = self
            .disconnect_options
            .last_qos0_second
            .is_some_and(|second| {
                let now = wrapping_second(self.connections.common.now());
                now.get().wrapping_sub(second.get()) <= QOS0_TRANSIT_SECONDS
            });

        // A session can be dropped after its runtime.
        if (has_recent_qos0 || !publishes.is_empty())
            && tokio::runtime::Handle::try_current().is_ok()
        {
            let id = (self.client().clone(), self.epoch);
            self.connections
                .routing
                .hold_will_at_close(id, publishes, has_recent_qos0);
        }
    }
}

/// Shortens a time to fit the session's padding. A wraparound costs only a needless round trip.
fn wrapping_second(time: Timestamp) -> NonZeroU16 {
    let [low, high, ..] = (time.millis() / 1_000).to_le_bytes();
    NonZeroU16::new(u16::from_le_bytes([low, high])).unwrap_or(NonZeroU16::MIN)
}
