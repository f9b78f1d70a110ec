//! Eviction of QoS 0 messages from a full queue.

use umbel_core::{ids::ClientId, message::Qos};

use super::Outbound;
use crate::broker::{
    delivery::{Delivery, QueueLimits},
    resend::{Resends, resend_source},
};

impl Outbound {
    /// Returns whether at most half of each limit is in use.
    pub(crate) fn is_half_empty(&self, limits: &QueueLimits) -> bool {
        self.waiting.len() <= limits.window_messages / 2
            && self.waiting_bytes <= limits.window_bytes / 2
            && self.stored_messages <= limits.stored_messages / 2
            && self.stored_bytes <= limits.stored_bytes / 2
    }

    /// Schedules the resend of evicted messages. Call after each offer or push.
    pub(crate) fn report_evicted(&mut self, client: &ClientId, resends: &Resends) {
        for message in std::mem::take(&mut self.evicted) {
            resends.add_lost(client, &message);
        }
    }

    pub(super) fn drop_oldest_qos0(&mut self) -> bool {
        if self.waiting_qos0 == 0 {
            return false;
        }
        let oldest = self
            .waiting
            .iter()
            .position(|delivery| delivery.qos == Qos::AtMostOnce);
        let Some(oldest) = oldest.and_then(|index| self.waiting.remove(index)) else {
            return false;
        };

        self.subtract_waiting(&oldest);
        self.record_evicted(oldest);
        true
    }

    pub(super) fn record_evicted(&mut self, delivery: Delivery) {
        if resend_source(&delivery.message).is_some() {
            self.evicted.push(delivery.message);
        }
    }
}
