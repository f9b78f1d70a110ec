//! Messages that the queue of a shared subscription stores, so that the session needs no row.

use umbel_core::ids::SessionEpoch;

use super::{InFlight, OfferResult, Outbound};
use crate::broker::{
    delivery::{Delivery, PACKET_ID_COUNT, QueueLimits, cost},
    routing::Lease,
};

/// The number of packet identifiers that one connection uses for leased messages.
const ID_RANGE: u64 = 8_192;

/// Returns the lowest number from `sequence` on whose packet identifier is in the range of a connection.
///
/// No row remembers the identifier of a leased message across a restart, but a worker still acknowledges
/// the job that it was working on. The next connections therefore use other identifiers.
const fn in_range_of(epoch: SessionEpoch, sequence: u64) -> u64 {
    let range_start = epoch.0 % PACKET_ID_COUNT * ID_RANGE % PACKET_ID_COUNT;
    let position = (sequence + PACKET_ID_COUNT - range_start) % PACKET_ID_COUNT;
    if position < ID_RANGE {
        sequence
    } else {
        sequence + PACKET_ID_COUNT - position
    }
}

impl InFlight {
    pub(super) fn lease(&self) -> Option<&Lease> {
        self.shared_delivery.as_ref()?.lease()
    }
}

impl Outbound {
    /// Returns the free places of `window`. There are none while the session has a backlog of its own.
    pub(crate) fn lease_room(&self, window: usize, limits: &QueueLimits) -> usize {
        if self.spilled_rows > 0 || self.waiting_bytes > limits.window_bytes / 2 {
            return 0;
        }
        window.saturating_sub(self.inflight.len() + self.waiting.len())
    }

    /// Queues a leased message for a connected durable session, behind all of its rows.
    pub(crate) fn offer_leased(
        &mut self,
        mut delivery: Delivery,
        epoch: SessionEpoch,
        limits: &QueueLimits,
    ) -> OfferResult {
        let size = cost(&delivery.message);
        if self.spilled_rows > 0 || self.is_full(size, limits) {
            return OfferResult::Full;
        }

        // A long job keeps its identifier, and must not block the messages behind it.
        let mut sequence = in_range_of(epoch, self.next_sequence);
        for _ in 0..self.inflight.len() {
            if self.is_packet_id_free(sequence) {
                break;
            }
            sequence = in_range_of(epoch, sequence + 1);
        }

        if delivery.lease().is_some_and(Lease::is_redelivery) {
            self.sent_before = sequence;
        }
        delivery.sequence = sequence;
        self.highest_loaded = sequence;
        self.next_sequence = sequence + 1;
        self.push(delivery, size);
        OfferResult::Queued
    }

    /// Returns an in-flight message to its queue. Returns false if it has no lease.
    pub(crate) fn give_back(&mut self, sequence: u64) -> bool {
        let entry = self
            .inflight
            .iter()
            .find(|entry| entry.sequence == sequence);
        let is_returned = entry
            .and_then(InFlight::lease)
            .is_some_and(Lease::give_back);
        if is_returned {
            self.finish_sequence(sequence);
        }
        is_returned
    }
}
