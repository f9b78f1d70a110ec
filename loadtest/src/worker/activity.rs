//! Behavior of connected devices: one [`Activity`] per table of a load shape.
//!
//! The worker's devices are numbered from 0. One more client follows them, the checker, which
//! verifies what the devices publish and acts as the app. Each activity keeps its per-device state
//! in its own flat table.

use super::{
    clock::Micros,
    http,
    lag::ActiveTime,
    names::Names,
    packet::{self, Message},
    pending::{Pending, PendingAck},
    stats::Stats,
};
use crate::{
    assignment::{Assignment, Cue},
    measure::{Count, Latency},
    shape,
};

pub(super) trait Activity {
    /// Starts the activity at `at`. All devices are connected.
    fn begin(&mut self, at: Micros, assignment: &Assignment);

    /// Reschedules a cued event to `at`.
    fn cue(&mut self, _cue: Cue, _at: Micros, _assignment: &Assignment) {}

    /// Returns the client's will message, if any.
    fn will(&self, _client: u32) -> Option<Will> {
        None
    }

    /// Stops scheduling work from `at` on.
    fn finish(&mut self, at: Micros);

    /// Returns whether the activity needs the checker.
    fn needs_checker(&self) -> bool;

    /// Returns the time of the client's next action.
    fn due(&self, client: u32) -> Micros;

    /// Performs one due action.
    fn act(&mut self, context: &mut ClientContext<'_>);

    /// Appends the client's topic filters.
    fn filters(&self, client: u32, names: &Names, filters: &mut Vec<String>);

    /// Handles a message. Returns whether it belongs to this activity.
    fn on_message(&mut self, message: &Message<'_>, context: &mut ClientContext<'_>) -> bool;

    /// Called when a message of this activity is acknowledged.
    fn on_ack(&mut self) {}

    /// Called when a client connects or reconnects.
    fn on_connect(&mut self, client: u32);

    /// Called for a message that will never be acknowledged, because its connection or the run
    /// ended.
    fn on_unacknowledged(&mut self, client: u32, pending_ack: PendingAck);

    /// Returns whether nothing is due or in flight.
    fn is_drained(&self) -> bool;

    /// Records the final counts.
    fn finalize(&mut self, stats: &mut Stats, now: Micros);
}

/// An activity's access to a connected client.
pub(super) struct ClientContext<'a> {
    pub(super) client: u32,
    pub(super) now: Micros,
    pub(super) active_time: ActiveTime,
    pub(super) names: &'a Names,
    pub(super) stats: &'a mut Stats,
    pub(super) out: &'a mut Vec<u8>,
    pub(super) pending: &'a mut Pending,
    pub(super) next_packet_id: &'a mut u16,
    /// Set if the client posts its messages instead of speaking MQTT.
    pub(super) http: Option<&'a shape::Http>,
    /// Set by an activity that wants the client to drop its connection.
    pub(super) leave: Option<Leave>,
}

/// Ways for a client to leave without a DISCONNECT.
#[derive(Clone, Copy, Debug)]
pub(super) enum Leave {
    /// Drop the connection and reconnect.
    Reconnect {
        /// Start of the reconnect latency.
        since: Micros,
        /// Time of the reconnect.
        at: Micros,
    },
    /// Stop reading and writing, but keep the connection open.
    Silent,
    /// Drop the connection and do not reconnect.
    Cut,
}

/// A will with QoS 1.
pub(super) struct Will {
    pub(super) topic: String,
    pub(super) payload: [u8; shape::STAMP_BYTES],
}

impl ClientContext<'_> {
    /// Publishes a message. With QoS 1, `pending_ack` is pending until the PUBACK.
    pub(super) fn publish(
        &mut self,
        topic: &str,
        qos: u8,
        payload: &[u8],
        pending_ack: PendingAck,
    ) {
        let expects_ack = qos > 0 || self.http.is_some();
        let id = expects_ack.then(|| take_id(self.next_packet_id));
        if let Some(id) = id {
            self.pending.add(self.client, id, pending_ack);
        }

        match self.http {
            Some(shape::Http { host, path }) => {
                http::write_post(self.out, host, path, topic, payload);
            },
            None => packet::write_publish(self.out, topic, id, payload),
        }
        self.stats.count(Count::Sent);
        self.stats
            .record_latency(Latency::Send, pending_ack.due, self.now);
    }
}

/// The next packet id; there is no 0.
pub(super) const fn take_id(next: &mut u16) -> u16 {
    let id = *next;
    *next = if id == u16::MAX { 1 } else { id + 1 };
    id
}
