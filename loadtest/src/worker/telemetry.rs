//! Numbered messages from each device, and verification of their delivery.
//!
//! The schedule is fixed. If a device cannot send on time, because it is disconnected or its
//! in-flight window is full, the latencies still count from the scheduled time. This avoids
//! coordinated omission when the server stalls.

use rand::RngExt;

use super::{
    activity::{Activity, ClientContext},
    clock::{Micros, NEVER},
    names::Names,
    packet::Message,
    pending::PendingAck,
    sequence::{Arrival, Sequence},
    stamp::{Stamp, stream},
    stats::Stats,
    wheel::{TICK, first_due},
};
use crate::{
    assignment::Assignment,
    measure::{Count, Latency},
    shape,
};

pub(super) struct Telemetry {
    settings: shape::Telemetry,
    /// Index of this activity in the worker.
    activity_index: u8,
    run_id: u32,
    stream: u32,
    devices: Vec<Device>,
    finish_at: Micros,
    /// Messages that were sent and have not arrived.
    in_flight: u64,
    topic: String,
    payload: Vec<u8>,
}

/// Send and receive state of one device.
#[derive(Clone, Copy)]
struct Device {
    /// Scheduled time of the next message. `base_due` is the same without jitter.
    due: Micros,
    base_due: Micros,
    /// Number of the last message that was sent.
    last_sent_number: u32,
    /// Messages that were neither acknowledged nor seen.
    abandoned: u32,
    seen: Sequence,
}

impl Telemetry {
    pub(super) fn new(
        settings: shape::Telemetry,
        activity_index: u8,
        assignment: &Assignment,
    ) -> Self {
        let device = Device {
            due: NEVER,
            base_due: NEVER,
            last_sent_number: 0,
            abandoned: 0,
            seen: Sequence::default(),
        };

        Self {
            activity_index,
            run_id: assignment.run_id,
            stream: stream(assignment.worker, activity_index),
            devices: vec![device; assignment.devices() as usize],
            finish_at: NEVER,
            in_flight: 0,
            topic: String::new(),
            payload: vec![b'.'; settings.bytes],
            settings,
        }
    }

    /// Applies jitter to a scheduled time and aligns it to a tick.
    fn jittered(&self, base_due: Micros) -> Micros {
        let interval = self.settings.every.micros() as f64;
        let offset = interval * self.settings.jitter * rand::rng().random_range(-1.0..=1.0);
        base_due
            .saturating_add_signed(offset as i64)
            .next_multiple_of(TICK)
    }
}

impl Activity for Telemetry {
    fn begin(&mut self, at: Micros, assignment: &Assignment) {
        let interval = self.settings.every.micros();
        let devices = 0..self.devices.len();
        let uses_pairs = self.settings.pairs;
        let device_count = assignment.devices();
        let has_partner = |device: u32| {
            device.is_multiple_of(2)
                && device + 1 < device_count
                && assignment.is_steady(device + 1)
        };
        let publishes =
            |device| assignment.is_steady(device) && (!uses_pairs || has_partner(device));

        for device in devices.filter(|device| publishes(*device as u32)) {
            let base_due = first_due(at, interval);
            let due = self.jittered(base_due).max(at);
            let device = &mut self.devices[device];
            device.base_due = base_due;
            device.due = due;
        }
    }

    fn finish(&mut self, at: Micros) {
        self.finish_at = at;
    }

    fn needs_checker(&self) -> bool {
        !self.settings.pairs
    }

    fn due(&self, client: u32) -> Micros {
        let device = self.devices.get(client as usize);
        let due = device.map(|device| device.due);
        due.filter(|due| *due < self.finish_at).unwrap_or(NEVER)
    }

    fn act(&mut self, context: &mut ClientContext<'_>) {
        let Device { due, base_due, .. } = self.devices[context.client as usize];
        let next_base_due = base_due + self.settings.every.micros();
        let next_due = self.jittered(next_base_due).max(due);
        let device = &mut self.devices[context.client as usize];
        device.last_sent_number += 1;
        device.base_due = next_base_due;
        device.due = next_due;

        let stamp = Stamp {
            run_id: self.run_id,
            stream: self.stream,
            device: context.client,
            number: device.last_sent_number,
            due,
        };
        stamp.write(&mut self.payload);
        self.in_flight += 1;

        context
            .names
            .fill_template(&self.settings.topic, context.client, &mut self.topic);
        let pending_ack = PendingAck {
            activity: self.activity_index,
            number: stamp.number,
            due,
        };
        let qos = self.settings.qos;
        context.publish(&self.topic, qos, &self.payload, pending_ack);
    }

    fn filters(&self, client: u32, names: &Names, filters: &mut Vec<String>) {
        match (self.settings.pairs, client == names.checker()) {
            (false, true) => filters.push(Names::wildcard_filter(&self.settings.topic)),
            (true, false) if client % 2 == 1 => {
                let mut topic = String::new();
                names.fill_template(&self.settings.topic, client - 1, &mut topic);
                filters.push(topic);
            },
            _ => {},
        }
    }

    fn on_message(&mut self, message: &Message<'_>, context: &mut ClientContext<'_>) -> bool {
        let Some(stamp) = Stamp::read(message.payload) else {
            return false;
        };
        let is_ours = (stamp.run_id, stamp.stream) == (self.run_id, self.stream);
        let Some(device) = self.devices.get_mut(stamp.device as usize) else {
            return false;
        };
        // Ignore truncated messages, and numbers that were never sent.
        let is_valid =
            message.payload.len() == self.payload.len() && stamp.number <= device.last_sent_number;
        if !is_ours || !is_valid || stamp.number == 0 {
            return is_ours;
        }

        match device.seen.observe(stamp.number) {
            Arrival::Duplicate => {
                context.stats.count(Count::Doubled);
                return true;
            },
            Arrival::Reordered => context.stats.count(Count::Reordered),
            Arrival::Next => {},
        }
        self.in_flight = self.in_flight.saturating_sub(1);
        context.stats.count(Count::Received);
        context
            .stats
            .record_latency(Latency::Deliver, stamp.due, context.now);
        true
    }

    fn on_connect(&mut self, _client: u32) {}

    fn on_unacknowledged(&mut self, device: u32, pending_ack: PendingAck) {
        let device = &mut self.devices[device as usize];
        if !device.seen.has(pending_ack.number) {
            device.abandoned += 1;
            self.in_flight = self.in_flight.saturating_sub(1);
        }
    }

    fn is_drained(&self) -> bool {
        self.in_flight == 0
            && self
                .devices
                .iter()
                .all(|device| device.due >= self.finish_at)
    }

    fn finalize(&mut self, stats: &mut Stats, _now: Micros) {
        let miss_counter = Count::missed(self.settings.qos);
        for device in &self.devices {
            let missing = device.seen.missing(device.last_sent_number);
            stats.add(
                miss_counter,
                missing.saturating_sub(device.abandoned).into(),
            );
            let overdue = self.finish_at.saturating_sub(device.due);
            let overdue = overdue.div_ceil(self.settings.every.micros());
            stats.add(Count::Overdue, overdue);
        }
    }
}
