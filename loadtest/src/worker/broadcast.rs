//! Fan-out of one message to the whole fleet.
//!
//! The first worker's checker publishes. The devices subscribe and verify the sequence numbers.

use super::{
    activity::{Activity, ClientContext},
    clock::{Micros, NEVER},
    names::Names,
    packet::Message,
    pending::PendingAck,
    sequence::{Arrival, Sequence},
    stamp::{Stamp, stream},
    stats::Stats,
    wheel::TICK,
};
use crate::{
    assignment::{Assignment, Cue},
    measure::{Count, Latency},
    shape,
};

pub(super) struct Broadcast {
    settings: shape::Broadcast,
    activity_index: u8,
    run_id: u32,
    /// The publishing client, if it belongs to this worker.
    publisher: Option<u32>,
    receivers: Vec<ReceiveState>,
    /// Messages that devices missed before they lost their connection.
    missed: u64,
    /// Highest number that is known to have been published.
    highest_number: u32,
    due: Micros,
    finish_at: Micros,
    payload: Vec<u8>,
}

/// Reception state of a device.
#[derive(Clone, Copy)]
enum ReceiveState {
    Unsubscribed,
    /// A slow or flapping device, whose losses are not the server's fault.
    Unchecked,
    /// No message since the reconnect.
    Reconnected,
    All(Sequence),
}

impl Broadcast {
    pub(super) fn new(
        settings: shape::Broadcast,
        activity_index: u8,
        assignment: &Assignment,
    ) -> Self {
        let initial_state = |device| {
            if assignment.receives_broadcast(device) {
                ReceiveState::All(Sequence::default())
            } else {
                ReceiveState::Unsubscribed
            }
        };

        Self {
            activity_index,
            run_id: assignment.run_id,
            publisher: (assignment.worker == 0).then(|| assignment.devices()),
            receivers: (0..assignment.devices()).map(initial_state).collect(),
            missed: 0,
            highest_number: 0,
            due: NEVER,
            finish_at: NEVER,
            payload: vec![b'.'; settings.bytes],
            settings,
        }
    }

    /// Returns the stream ID. All workers use that of the first worker.
    const fn stream(&self) -> u32 {
        stream(0, self.activity_index)
    }

    /// Counts the published messages that connected devices have not received.
    fn missing(&self) -> u64 {
        let missing = self.receivers.iter().map(|state| match state {
            ReceiveState::All(sequence) => sequence.missing(self.highest_number).into(),
            ReceiveState::Reconnected | ReceiveState::Unchecked | ReceiveState::Unsubscribed => 0,
        });
        missing.sum()
    }
}

impl Activity for Broadcast {
    fn begin(&mut self, at: Micros, assignment: &Assignment) {
        for (device, state) in self.receivers.iter_mut().enumerate() {
            if !assignment.is_steady(device as u32) && assignment.receives_broadcast(device as u32)
            {
                *state = ReceiveState::Unchecked;
            }
        }
        self.due = (at + self.settings.every.micros()).next_multiple_of(TICK);
    }

    fn cue(&mut self, cue: Cue, at: Micros, assignment: &Assignment) {
        match cue {
            Cue::Broadcast => self.due = at.next_multiple_of(TICK),
            Cue::EndSilence => {
                for (device, state) in (0..).zip(&mut self.receivers) {
                    if assignment.is_silenced(device) && assignment.receives_broadcast(device) {
                        *state = ReceiveState::Reconnected;
                    }
                }
            },
            _ => {},
        }
    }

    fn finish(&mut self, at: Micros) {
        self.finish_at = at;
    }

    fn needs_checker(&self) -> bool {
        self.publisher.is_some()
    }

    fn due(&self, client: u32) -> Micros {
        if self.publisher == Some(client) && self.due < self.finish_at {
            self.due
        } else {
            NEVER
        }
    }

    fn act(&mut self, context: &mut ClientContext<'_>) {
        self.highest_number += 1;
        let stamp = Stamp {
            run_id: self.run_id,
            stream: self.stream(),
            device: 0,
            number: self.highest_number,
            due: self.due,
        };
        stamp.write(&mut self.payload);
        self.due += self.settings.every.micros();

        let pending_ack = PendingAck {
            activity: self.activity_index,
            number: stamp.number,
            due: stamp.due,
        };
        let qos = self.settings.qos;
        context.publish(&self.settings.topic, qos, &self.payload, pending_ack);
    }

    fn filters(&self, client: u32, names: &Names, filters: &mut Vec<String>) {
        if client != names.checker()
            && !matches!(self.receivers[client as usize], ReceiveState::Unsubscribed)
        {
            filters.push(self.settings.topic.clone());
        }
    }

    fn on_message(&mut self, message: &Message<'_>, context: &mut ClientContext<'_>) -> bool {
        let Some(stamp) = Stamp::read(message.payload) else {
            return false;
        };
        if (stamp.run_id, stamp.stream) != (self.run_id, self.stream()) {
            return false;
        }
        let Some(state) = self.receivers.get_mut(context.client as usize) else {
            return true;
        };
        if message.payload.len() != self.payload.len() {
            return true;
        }

        self.highest_number = self.highest_number.max(stamp.number);
        if let ReceiveState::Reconnected = state {
            *state = ReceiveState::All(Sequence::joined_after(stamp.number.saturating_sub(1)));
        }
        let ReceiveState::All(sequence) = state else {
            return true;
        };

        match sequence.observe(stamp.number) {
            Arrival::Duplicate => {
                context.stats.count(Count::Doubled);
                return true;
            },
            Arrival::Reordered => context.stats.count(Count::Reordered),
            Arrival::Next => {},
        }
        context.stats.count(Count::Received);
        context
            .stats
            .record_latency(Latency::Broadcast, stamp.due, context.now);
        true
    }

    fn on_connect(&mut self, client: u32) {
        let Some(state) = self.receivers.get_mut(client as usize) else {
            return;
        };
        // Gaps from before the disconnect count as missed. Messages during it do not.
        if let ReceiveState::All(sequence) = state
            && self.due != NEVER
        {
            self.missed += u64::from(sequence.gaps());
            *state = ReceiveState::Reconnected;
        }
    }

    fn on_unacknowledged(&mut self, _client: u32, _pending_ack: PendingAck) {}

    fn is_drained(&self) -> bool {
        self.missing() == 0
    }

    fn finalize(&mut self, stats: &mut Stats, _now: Micros) {
        let missed = self.missed + self.missing();
        stats.add(Count::missed(self.settings.qos), missed);
        if self.publisher.is_some() {
            let overdue = self.finish_at.saturating_sub(self.due);
            stats.add(
                Count::Overdue,
                overdue.div_ceil(self.settings.every.micros()),
            );
        }
    }
}
