//! Measures how late the server declares silent devices offline.
//!
//! The server must notice after 1.5 times the keep-alive and publish the device's will, which the
//! checker receives. This works with every broker. Time counts from the device's last packet, on
//! the clock that all workers share.

use anyhow::anyhow;
use rand::RngExt;

use super::{
    activity::{Activity, ClientContext, Leave, Will},
    clock::{Micros, NEVER},
    names::Names,
    packet::{self, Message},
    pending::PendingAck,
    stamp::{Stamp, stream},
    stats::Stats,
    wheel::TICK,
};
use crate::{
    assignment::{Assignment, Cue},
    measure::{Count, Latency},
    shape::{self, STAMP_BYTES},
};

pub(super) struct Silence {
    settings: shape::Silence,
    run_id: u32,
    stream: u32,
    /// Silence after which the server should disconnect a client, plus the delay of its last packet.
    timeout: Micros,
    devices: Vec<Device>,
    finish_at: Micros,
    names: Names,
}

/// Maximum number of undetected devices to name in the report.
const EXAMPLES_MAX: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Device {
    /// Does not fall silent.
    Steady,
    /// Sends its last packet at this time.
    Speaks(Micros),
    /// Sent its last packet at this time.
    Silent(Micros),
    /// The server has declared the device offline.
    Offline,
}

impl Silence {
    pub(super) fn new(
        settings: shape::Silence,
        activity_index: u8,
        assignment: &Assignment,
    ) -> Self {
        let device = |device| {
            if assignment.is_silenced(device) {
                Device::Speaks(NEVER)
            } else {
                Device::Steady
            }
        };
        let timeout = if settings.cut {
            0
        } else {
            assignment.shape.keep_alive.micros() / 2 * 3
                + assignment.shape.connection.delay.micros()
        };

        Self {
            settings,
            run_id: assignment.run_id,
            stream: stream(assignment.worker, activity_index),
            timeout,
            devices: (0..assignment.devices()).map(device).collect(),
            finish_at: NEVER,
            names: Names::new(assignment),
        }
    }

    /// Returns the worker's will topic, so that its checker receives only the wills of its own
    /// devices.
    fn topic(&self) -> String {
        format!("loadtest/gone/{}", self.stream)
    }

    fn schedule(&mut self, at: Micros, assignment: &Assignment) {
        let interval = assignment.shape.heartbeat.every.micros();
        for device in &mut self.devices {
            if let Device::Speaks(due) = device {
                // As in a real network failure, the last heartbeats are spread over one interval.
                let jitter = rand::rng().random_range(0..interval);
                *due = (at + jitter).next_multiple_of(TICK);
            }
        }
    }

    fn silent_count(&self) -> usize {
        let is_silent = |device: &&Device| matches!(device, Device::Silent(_));
        self.devices.iter().filter(is_silent).count()
    }
}

impl Activity for Silence {
    fn begin(&mut self, at: Micros, assignment: &Assignment) {
        self.schedule(at.saturating_add(self.settings.after.micros()), assignment);
    }

    fn cue(&mut self, cue: Cue, at: Micros, assignment: &Assignment) {
        if cue == Cue::Silence {
            self.schedule(at, assignment);
        }
    }

    fn will(&self, client: u32) -> Option<Will> {
        let device = self.devices.get(client as usize)?;
        if matches!(device, Device::Steady | Device::Offline) {
            return None;
        }

        let stamp = Stamp {
            run_id: self.run_id,
            stream: self.stream,
            device: client,
            number: 1,
            due: 0,
        };
        let mut payload = [0; STAMP_BYTES];
        stamp.write(&mut payload);
        Some(Will {
            topic: self.topic(),
            payload,
        })
    }

    fn finish(&mut self, at: Micros) {
        self.finish_at = at;
    }

    fn needs_checker(&self) -> bool {
        true
    }

    fn due(&self, client: u32) -> Micros {
        match self.devices.get(client as usize) {
            Some(Device::Speaks(due)) if *due < self.finish_at => *due,
            _ => NEVER,
        }
    }

    fn act(&mut self, context: &mut ClientContext<'_>) {
        let Some(device) = self.devices.get_mut(context.client as usize) else {
            return;
        };
        *device = Device::Silent(context.now);
        context.leave = Some(if self.settings.cut {
            Leave::Cut
        } else {
            context.out.extend(packet::PINGREQ);
            Leave::Silent
        });
    }

    fn filters(&self, client: u32, names: &Names, filters: &mut Vec<String>) {
        if client == names.checker() {
            filters.push(self.topic());
        }
    }

    fn on_message(&mut self, message: &Message<'_>, context: &mut ClientContext<'_>) -> bool {
        let Some(stamp) = Stamp::read(message.payload) else {
            return false;
        };
        if (stamp.run_id, stamp.stream) != (self.run_id, self.stream) {
            return false;
        }
        let Some(device) = self.devices.get_mut(stamp.device as usize) else {
            return true;
        };

        match *device {
            Device::Silent(silent_since) => {
                let deadline = silent_since + self.timeout;
                *device = Device::Offline;
                context.stats.count(Count::DeclaredOffline);
                if context.now < deadline {
                    context.stats.count(Count::FalselyOffline);
                }
                context
                    .stats
                    .record_latency(Latency::Offline, deadline, context.now);
            },
            Device::Speaks(_) | Device::Steady => context.stats.count(Count::FalselyOffline),
            Device::Offline => context.stats.count(Count::Doubled),
        }
        true
    }

    fn on_connect(&mut self, _client: u32) {}

    fn on_unacknowledged(&mut self, _client: u32, _pending_ack: PendingAck) {}

    fn is_drained(&self) -> bool {
        self.silent_count() == 0
    }

    fn finalize(&mut self, stats: &mut Stats, _now: Micros) {
        let devices = (0..).zip(&self.devices);
        let silent_devices = devices.filter(|(_, device)| matches!(device, Device::Silent(_)));
        for (device, _) in silent_devices.take(EXAMPLES_MAX) {
            let mut id = String::new();
            self.names.write_client_id(device, &mut id);
            stats.record_failure(&anyhow!("silent, and its will did not come: {id}"));
        }
        stats.add(Count::StillOnline, self.silent_count() as u64);
    }
}
