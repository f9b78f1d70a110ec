//! JSON reports and HTTP heartbeats. They have no subscriber, so only the acknowledgment is checked.

use super::{
    activity::{Activity, ClientContext},
    clock::{Micros, NEVER},
    names::{DEVICE, Names},
    packet::Message,
    pending::PendingAck,
    stats::Stats,
    wheel::{TICK, first_due},
};
use crate::{
    assignment::{Assignment, Cue},
    measure::Count,
    payloads,
};

/// A heartbeat body of typical size.
const HEARTBEAT_BODY: &str = r#"{"status":"operational","metrics":{"cpu_percent":45.2,"memory_percent":62.1,"temperature_c":52.0}}"#;

pub(super) struct Reports {
    interval: Micros,
    /// Index of this activity in the worker.
    activity_index: u8,
    /// Time of each device's next message.
    due: Vec<Micros>,
    finish_at: Micros,
    in_flight: u64,
    topic_template: &'static str,
    topic: String,
    /// Sent in turn.
    payloads: Vec<String>,
}

impl Reports {
    pub(super) fn telemetry(interval: Micros, activity_index: u8, assignment: &Assignment) -> Self {
        Self {
            topic_template: "umbel/devices/{device}/telemetry",
            payloads: payloads::reports(10),
            ..Self::http_heartbeats(interval, activity_index, assignment)
        }
    }

    pub(super) fn http_heartbeats(
        interval: Micros,
        activity_index: u8,
        assignment: &Assignment,
    ) -> Self {
        Self {
            interval,
            activity_index,
            due: vec![NEVER; assignment.devices() as usize],
            finish_at: NEVER,
            in_flight: 0,
            topic_template: DEVICE,
            topic: String::new(),
            payloads: vec![HEARTBEAT_BODY.to_owned()],
        }
    }
}

impl Activity for Reports {
    fn begin(&mut self, at: Micros, assignment: &Assignment) {
        let reports = assignment.shape.reports.as_ref();
        let at = at + reports.map_or(0, |reports| reports.after.micros());
        for (device, due) in self.due.iter_mut().enumerate() {
            if assignment.is_steady(device as u32) {
                *due = first_due(at, self.interval);
            }
        }
    }

    fn cue(&mut self, cue: Cue, at: Micros, _assignment: &Assignment) {
        if let Cue::Reports(count) = cue {
            self.due.fill_with(|| first_due(at, self.interval));
            self.finish(at.next_multiple_of(TICK) + self.interval * Micros::from(count));
        }
    }

    fn finish(&mut self, at: Micros) {
        self.finish_at = self.finish_at.min(at);
    }

    fn needs_checker(&self) -> bool {
        false
    }

    fn due(&self, client: u32) -> Micros {
        let due = self.due.get(client as usize).copied();
        due.filter(|due| *due < self.finish_at).unwrap_or(NEVER)
    }

    fn act(&mut self, context: &mut ClientContext<'_>) {
        let due = &mut self.due[context.client as usize];
        let pending_ack = PendingAck {
            activity: self.activity_index,
            number: 0,
            due: *due,
        };
        *due += self.interval;
        self.in_flight += 1;

        let payload_index = (*due / self.interval) as usize + context.client as usize;
        context
            .names
            .fill_template(self.topic_template, context.client, &mut self.topic);
        context.publish(
            &self.topic,
            1,
            self.payloads[payload_index % self.payloads.len()].as_bytes(),
            pending_ack,
        );
    }

    fn filters(&self, _client: u32, _names: &Names, _filters: &mut Vec<String>) {}

    fn on_message(&mut self, _message: &Message<'_>, _context: &mut ClientContext<'_>) -> bool {
        false
    }

    fn on_ack(&mut self) {
        self.in_flight = self.in_flight.saturating_sub(1);
    }

    fn on_connect(&mut self, _client: u32) {}

    fn on_unacknowledged(&mut self, _client: u32, _pending_ack: PendingAck) {
        self.on_ack();
    }

    fn is_drained(&self) -> bool {
        self.in_flight == 0 && self.due.iter().all(|due| *due >= self.finish_at)
    }

    fn finalize(&mut self, stats: &mut Stats, _now: Micros) {
        for due in &self.due {
            stats.add(
                Count::Overdue,
                self.finish_at.saturating_sub(*due).div_ceil(self.interval),
            );
        }
    }
}
