//! Devices that apply their configuration: each reports the delta of its `config` shadow.

use serde_json::{Value, json};

use super::{
    activity::{Activity, ClientContext},
    clock::{Micros, NEVER, now},
    names::Names,
    packet::Message,
    pending::PendingAck,
    stats::Stats,
};
use crate::assignment::Assignment;

const UPDATE: &str = "$aws/things/{device}/shadow/name/config/update";
/// An update after which a shadow publishes its delta, if it has one.
const NO_CHANGE: &[u8] = br#"{"state":{"reported":{}}}"#;
const RETRY_AFTER: Micros = 1_000_000;

pub(super) struct Configuration {
    activity_index: u8,
    /// The time at which each device requests its delta, because it may have missed one or lost a report.
    requests_at: Vec<Micros>,
    is_running: bool,
}

impl Configuration {
    pub(super) fn new(activity_index: u8, assignment: &Assignment) -> Self {
        Self {
            activity_index,
            requests_at: vec![NEVER; assignment.devices() as usize],
            is_running: false,
        }
    }

    fn schedule_request(&mut self, client: u32, at: Micros) {
        if let Some(request_at) = self.requests_at.get_mut(client as usize) {
            *request_at = at;
        }
    }

    fn update(&self, payload: &[u8], context: &mut ClientContext<'_>) {
        let mut topic = String::new();
        context
            .names
            .fill_template(UPDATE, context.client, &mut topic);
        let pending_ack = PendingAck {
            activity: self.activity_index,
            number: 0,
            due: context.now,
        };
        context.publish(&topic, 1, payload, pending_ack);
    }
}

impl Activity for Configuration {
    fn begin(&mut self, _at: Micros, _assignment: &Assignment) {
        self.is_running = true;
    }

    fn finish(&mut self, _at: Micros) {
        self.is_running = false;
        self.requests_at.fill(NEVER);
    }

    fn needs_checker(&self) -> bool {
        false
    }

    fn due(&self, client: u32) -> Micros {
        let request_at = self.requests_at.get(client as usize);
        request_at.copied().unwrap_or(NEVER)
    }

    fn act(&mut self, context: &mut ClientContext<'_>) {
        self.schedule_request(context.client, NEVER);
        self.update(NO_CHANGE, context);
    }

    fn filters(&self, client: u32, names: &Names, filters: &mut Vec<String>) {
        if client != names.checker() {
            let mut topic = String::new();
            names.fill_template(UPDATE, client, &mut topic);
            filters.extend(["delta", "rejected"].map(|kind| format!("{topic}/{kind}")));
        }
    }

    fn on_message(&mut self, message: &Message<'_>, context: &mut ClientContext<'_>) -> bool {
        match message.topic.split_once("/shadow/name/config/update/") {
            Some((_, "delta")) => {
                let delta: Value = serde_json::from_slice(message.payload).unwrap_or_default();
                let reported = json!({"state": {"reported": delta.get("state")}});
                self.update(reported.to_string().as_bytes(), context);
            },
            Some((_, "rejected")) => {
                self.schedule_request(context.client, context.now + RETRY_AFTER);
            },
            _ => return false,
        }
        true
    }

    fn on_connect(&mut self, client: u32) {
        if self.is_running {
            self.schedule_request(client, now());
        }
    }

    fn on_unacknowledged(&mut self, _client: u32, _pending_ack: PendingAck) {}

    fn is_drained(&self) -> bool {
        true
    }

    fn finalize(&mut self, _stats: &mut Stats, _now: Micros) {}
}
