//! Measures the time until each device reports a fleet-wide change as applied.
//!
//! Each worker's checker acts as the app. With shadows (AWS topics), it sets `desired`. A device
//! receives the delta, reports it, and is done when the report is accepted. With plain topics, a
//! device is done when the app receives its report.

use std::fmt::Write as _;

use super::{
    activity::{Activity, ClientContext},
    clock::{Micros, NEVER},
    names::Names,
    packet::Message,
    pending::PendingAck,
    stamp::{Stamp, stream},
    stats::Stats,
    wheel::TICK,
};
use crate::{
    assignment::{Assignment, Cue},
    measure::{Count, Latency},
    shape::{self, STAMP_BYTES, Via},
};

const SHADOW: &str = "$aws/things/{device}/shadow/update";
const DESIRED: &str = "loadtest/{device}/desired";
const REPORTED: &str = "loadtest/{device}/reported";
/// Client token prefixes of the app's request and a device's report.
const CHANGE: &str = "change-";
const REPORT: &str = "report-";

pub(super) struct Desired {
    settings: shape::Desired,
    activity_index: u8,
    run_id: u32,
    stream: u32,
    app_client: u32,
    /// Scheduled time of the change.
    change_at: Micros,
    finish_at: Micros,
    /// Number of devices that the app has processed.
    processed_devices: u32,
    /// Marks the devices that must apply the change. `has_applied` marks those that have.
    is_targeted: Vec<bool>,
    has_applied: Vec<bool>,
    topic: String,
    payload: String,
}

impl Desired {
    pub(super) fn new(
        settings: shape::Desired,
        activity_index: u8,
        assignment: &Assignment,
    ) -> Self {
        Self {
            settings,
            activity_index,
            run_id: assignment.run_id,
            stream: stream(assignment.worker, activity_index),
            app_client: assignment.devices(),
            change_at: NEVER,
            finish_at: NEVER,
            processed_devices: 0,
            is_targeted: (0..assignment.devices())
                .map(|device| assignment.gets_desired_changes(device))
                .collect(),
            has_applied: vec![false; assignment.devices() as usize],
            topic: String::new(),
            payload: String::new(),
        }
    }

    const fn pending_ack(&self) -> PendingAck {
        PendingAck {
            activity: self.activity_index,
            number: 0,
            due: self.change_at,
        }
    }

    fn publish_shadow(
        &mut self,
        device: u32,
        section: &str,
        token_prefix: &str,
        context: &mut ClientContext<'_>,
    ) {
        let run_id = self.run_id;
        self.payload.clear();
        write!(
            self.payload,
            r#"{{"state":{{"{section}":{{"setting":{run_id}}}}},"clientToken":"{token_prefix}{run_id}"}}"#
        )
        .expect("writing to a String cannot fail");

        context.names.fill_template(SHADOW, device, &mut self.topic);
        context.publish(&self.topic, 1, self.payload.as_bytes(), self.pending_ack());
    }

    fn publish_stamp(&mut self, device: u32, topic: &str, context: &mut ClientContext<'_>) {
        let mut payload = [0; STAMP_BYTES];
        let stamp = Stamp {
            run_id: self.run_id,
            stream: self.stream,
            device,
            number: 1,
            due: self.change_at,
        };
        stamp.write(&mut payload);
        context.names.fill_template(topic, device, &mut self.topic);
        context.publish(&self.topic, 1, &payload, self.pending_ack());
    }

    fn mark_applied(&mut self, device: u32, context: &mut ClientContext<'_>) {
        let Some(has_applied) = self.has_applied.get_mut(device as usize) else {
            return;
        };
        if std::mem::replace(has_applied, true) {
            context.stats.count(Count::Doubled);
        } else {
            context.stats.count(Count::Followed);
            context
                .stats
                .record_latency(Latency::Follow, self.change_at, context.now);
        }
    }

    fn on_shadow_message(
        &mut self,
        message: &Message<'_>,
        context: &mut ClientContext<'_>,
    ) -> bool {
        let payload = std::str::from_utf8(message.payload).unwrap_or_default();
        let run_id = self.run_id;
        let has_token = |prefix: &str| payload.contains(&format!("\"{prefix}{run_id}\""));

        if message.topic.ends_with("/shadow/update/delta") {
            // A delta has the token of the request that caused it.
            if has_token(CHANGE) || payload.contains(&format!("\"setting\":{run_id}")) {
                self.publish_shadow(context.client, "reported", REPORT, context);
            }
            return true;
        }
        if message.topic.ends_with("/shadow/update/accepted") && has_token(REPORT) {
            self.mark_applied(context.client, context);
            return true;
        }

        let is_ours = has_token(REPORT) || has_token(CHANGE);
        if is_ours && message.topic.ends_with("/shadow/update/rejected") {
            context.stats.count(Count::UpdatesRejected);
        }
        is_ours
    }

    fn on_topic_message(&mut self, message: &Message<'_>, context: &mut ClientContext<'_>) -> bool {
        let Some(stamp) = Stamp::read(message.payload) else {
            return false;
        };
        if (stamp.run_id, stamp.stream) != (self.run_id, self.stream) {
            return false;
        }

        if context.client == self.app_client {
            self.mark_applied(stamp.device, context);
        } else {
            self.publish_stamp(context.client, REPORTED, context);
        }
        true
    }
}

impl Activity for Desired {
    fn begin(&mut self, at: Micros, _assignment: &Assignment) {
        for (is_targeted, has_applied) in self.is_targeted.iter().zip(&mut self.has_applied) {
            *has_applied = !is_targeted;
        }
        self.change_at = (at + self.settings.after.micros()).next_multiple_of(TICK);
    }

    fn cue(&mut self, cue: Cue, at: Micros, _assignment: &Assignment) {
        if cue == Cue::Change {
            self.change_at = at.next_multiple_of(TICK);
        }
    }

    fn finish(&mut self, at: Micros) {
        self.finish_at = at;
    }

    fn needs_checker(&self) -> bool {
        true
    }

    fn due(&self, client: u32) -> Micros {
        let has_remaining = client == self.app_client && self.processed_devices < self.app_client;
        if has_remaining && self.change_at < self.finish_at {
            self.change_at
        } else {
            NEVER
        }
    }

    fn act(&mut self, context: &mut ClientContext<'_>) {
        let device = self.processed_devices;
        self.processed_devices += 1;
        if self.has_applied[device as usize] {
            return;
        }
        match self.settings.via {
            Via::Shadow => self.publish_shadow(device, "desired", CHANGE, context),
            Via::Topics => self.publish_stamp(device, DESIRED, context),
        }
    }

    fn filters(&self, client: u32, names: &Names, filters: &mut Vec<String>) {
        let mut filter = String::new();
        if self.is_targeted.get(client as usize) == Some(&false) {
            return;
        }

        match self.settings.via {
            Via::Shadow if client != self.app_client => {
                names.fill_template(SHADOW, client, &mut filter);
                filters.extend(["delta", "accepted"].map(|kind| format!("{filter}/{kind}")));
            },
            Via::Shadow => {},
            Via::Topics if client == self.app_client => {
                filters.push(Names::wildcard_filter(REPORTED));
            },
            Via::Topics => {
                names.fill_template(DESIRED, client, &mut filter);
                filters.push(filter);
            },
        }
    }

    fn on_message(&mut self, message: &Message<'_>, context: &mut ClientContext<'_>) -> bool {
        match self.settings.via {
            Via::Shadow => self.on_shadow_message(message, context),
            Via::Topics => self.on_topic_message(message, context),
        }
    }

    fn on_connect(&mut self, _client: u32) {}

    fn on_unacknowledged(&mut self, _client: u32, _pending_ack: PendingAck) {}

    fn is_drained(&self) -> bool {
        self.change_at >= self.finish_at || self.has_applied.iter().all(|has_applied| *has_applied)
    }

    fn finalize(&mut self, stats: &mut Stats, _now: Micros) {
        if self.change_at < self.finish_at {
            let outdated_devices = self.has_applied.iter().filter(|has_applied| !**has_applied);
            stats.add(Count::LeftBehind, outdated_devices.count() as u64);
        }
    }
}
