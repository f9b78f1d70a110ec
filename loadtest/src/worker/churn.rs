//! Connection churn: a few devices disconnect repeatedly (flapping), or the whole fleet disconnects
//! together (a storm).
//!
//! A device drops its connection without a DISCONNECT, as in a network failure, and reconnects
//! after a delay.

use rand::RngExt;

use super::{
    activity::{Activity, ClientContext, Leave},
    clock::{Micros, NEVER},
    names::Names,
    packet::Message,
    pending::PendingAck,
    stats::Stats,
    wheel::TICK,
};
use crate::{
    assignment::{Assignment, Cue},
    shape,
};

pub(super) struct Churn {
    kind: ChurnKind,
    connection: shape::Connection,
    /// Time of each device's next disconnect.
    due: Vec<Micros>,
    finish_at: Micros,
}

pub(super) enum ChurnKind {
    Flapping(shape::Flapping),
    Storm(shape::Storm),
}

impl Churn {
    pub(super) fn new(kind: ChurnKind, assignment: &Assignment) -> Self {
        Self {
            kind,
            connection: assignment.shape.connection.clone(),
            due: vec![NEVER; assignment.devices() as usize],
            finish_at: NEVER,
        }
    }
}

impl Activity for Churn {
    fn begin(&mut self, at: Micros, assignment: &Assignment) {
        for (device, due) in self.due.iter_mut().enumerate() {
            let is_steady = assignment.is_steady(device as u32);
            *due = match &self.kind {
                ChurnKind::Flapping(flapping) if assignment.is_flapping(device as u32) => {
                    at + rand::rng().random_range(0..flapping.every.micros())
                },
                ChurnKind::Storm(storm) if is_steady => at + storm.after.micros(),
                ChurnKind::Flapping(_) | ChurnKind::Storm(_) => NEVER,
            };
        }
    }

    fn cue(&mut self, cue: Cue, at: Micros, _assignment: &Assignment) {
        if cue == Cue::Storm && matches!(self.kind, ChurnKind::Storm(_)) {
            self.due.fill(at);
        }
    }

    fn finish(&mut self, at: Micros) {
        self.finish_at = at;
    }

    fn needs_checker(&self) -> bool {
        false
    }

    fn due(&self, client: u32) -> Micros {
        let due = self.due.get(client as usize).copied();
        due.filter(|due| *due < self.finish_at).unwrap_or(NEVER)
    }

    fn act(&mut self, context: &mut ClientContext<'_>) {
        let Some(due) = self.due.get_mut(context.client as usize) else {
            return;
        };

        let leave = match &self.kind {
            ChurnKind::Flapping(flapping) => {
                let reconnect_at = context.now + flapping.away.micros();
                *due = (reconnect_at + flapping.every.micros()).next_multiple_of(TICK);
                // The planned absence does not count as reconnect latency.
                Leave::Reconnect {
                    since: reconnect_at,
                    at: reconnect_at,
                }
            },
            ChurnKind::Storm(_) => {
                let pause = self.connection.retry_pause(0);
                let since = std::mem::replace(due, NEVER);
                let at = context.now + pause.micros();
                Leave::Reconnect { since, at }
            },
        };
        context.leave = Some(leave);
    }

    fn filters(&self, _client: u32, _names: &Names, _filters: &mut Vec<String>) {}

    fn on_message(&mut self, _message: &Message<'_>, _context: &mut ClientContext<'_>) -> bool {
        false
    }

    fn on_connect(&mut self, _client: u32) {}

    fn on_unacknowledged(&mut self, _client: u32, _pending_ack: PendingAck) {}

    fn is_drained(&self) -> bool {
        true
    }

    fn finalize(&mut self, _stats: &mut Stats, _now: Micros) {}
}
