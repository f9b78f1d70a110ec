//! Heartbeats posted to a per-device HTTP route. They have no subscriber, so only the response is
//! checked.

use super::{
    activity::{Activity, ClientContext},
    clock::{Micros, NEVER},
    names::Names,
    packet::Message,
    pending::PendingAck,
    stats::Stats,
    wheel::first_due,
};
use crate::assignment::Assignment;

/// A heartbeat body of typical size.
const HEARTBEAT_BODY: &[u8] = br#"{"status":"operational","metrics":{"cpu_percent":45.2,"memory_percent":62.1,"temperature_c":52.0}}"#;

pub(super) struct Heartbeats {
    every: Micros,
    /// Index of this activity in the worker.
    index: u8,
    /// Time of each device's next heartbeat.
    due: Vec<Micros>,
    finish: Micros,
    under_way: u64,
    device: String,
}

impl Heartbeats {
    pub(super) fn new(every: Micros, index: u8, assignment: &Assignment) -> Self {
        Self {
            every,
            index,
            due: vec![NEVER; assignment.devices() as usize],
            finish: NEVER,
            under_way: 0,
            device: String::new(),
        }
    }
}

impl Activity for Heartbeats {
    fn begin(&mut self, at: Micros, assignment: &Assignment) {
        for (device, due) in self.due.iter_mut().enumerate() {
            if assignment.is_steady(device as u32) {
                *due = first_due(at, self.every);
            }
        }
    }

    fn finish(&mut self, at: Micros) {
        self.finish = at;
    }

    fn needs_checker(&self) -> bool {
        false
    }

    fn due(&self, client: u32) -> Micros {
        let due = self.due.get(client as usize).copied();
        due.filter(|due| *due < self.finish).unwrap_or(NEVER)
    }

    fn act(&mut self, turn: &mut ClientContext<'_>) {
        let due = &mut self.due[turn.client as usize];
        let promise = PendingAck {
            activity: self.index,
            number: 0,
            due: *due,
        };
        *due += self.every;
        self.under_way += 1;
        self.device.clear();
        turn.names.write(turn.client, &mut self.device);
        turn.publish(&self.device, 1, HEARTBEAT_BODY, promise);
    }

    fn filters(&self, _client: u32, _names: &Names, _filters: &mut Vec<String>) {}

    fn on_message(&mut self, _message: &Message<'_>, _turn: &mut ClientContext<'_>) -> bool {
        false
    }

    fn on_ack(&mut self) {
        self.under_way = self.under_way.saturating_sub(1);
    }

    fn on_connect(&mut self, _client: u32) {}

    fn on_unacknowledged(&mut self, _client: u32, _promise: PendingAck) {
        self.on_ack();
    }

    fn is_drained(&self) -> bool {
        self.under_way == 0 && self.due.iter().all(|due| *due >= self.finish)
    }

    fn finalize(&mut self, _stats: &mut Stats, _now: Micros) {}
}
