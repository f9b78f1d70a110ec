//! Devices update their shadows (AWS topics), with one update in flight each.
//!
//! An update that becomes due in the meantime waits, and its latency counts from its scheduled
//! time.

use std::fmt::{Display, Write as _};

use super::{
    activity::{Activity, ClientContext},
    clock::{Micros, NEVER, SECOND},
    lag::ActiveTime,
    names::Names,
    packet::Message,
    pending::PendingAck,
    stats::Stats,
    wheel::first_due,
};
use crate::{
    assignment::Assignment,
    measure::{Count, Latency},
    shape,
};

pub(super) const TOPIC: &str = "$aws/things/{device}/shadow/update";
/// Time after which a device abandons an unanswered update.
const RESPONSE_TIMEOUT: Micros = 30 * SECOND;

pub(super) struct Shadow {
    settings: shape::ShadowUpdates,
    activity_index: u8,
    devices: Vec<Device>,
    finish_at: Micros,
    topic: String,
    payload: String,
    padding: String,
}

#[derive(Clone, Copy)]
struct Device {
    /// Scheduled time of the next update.
    due: Micros,
    /// Scheduled time of the in-flight update, or `NEVER`.
    in_flight_due: Micros,
    /// Actual send time of the in-flight update.
    sent_at: ActiveTime,
    /// Earliest timeout of the in-flight update.
    deadline: Micros,
    update_number: u32,
}

impl Shadow {
    pub(super) fn new(
        settings: shape::ShadowUpdates,
        activity_index: u8,
        assignment: &Assignment,
    ) -> Self {
        let device = Device {
            due: NEVER,
            in_flight_due: NEVER,
            sent_at: ActiveTime::default(),
            deadline: NEVER,
            update_number: 0,
        };
        Self {
            activity_index,
            devices: vec![device; assignment.devices() as usize],
            finish_at: NEVER,
            topic: String::new(),
            payload: String::new(),
            padding: "x".repeat(settings.bytes),
            settings,
        }
    }
}

impl Activity for Shadow {
    fn begin(&mut self, at: Micros, assignment: &Assignment) {
        let interval = self.settings.every.micros();
        for (index, device) in self.devices.iter_mut().enumerate() {
            if !assignment.is_steady(index as u32) {
                continue;
            }
            device.due = first_due(at, interval);
        }
    }

    fn finish(&mut self, at: Micros) {
        self.finish_at = at;
    }

    fn needs_checker(&self) -> bool {
        false
    }

    fn due(&self, client: u32) -> Micros {
        let Some(device) = self.devices.get(client as usize) else {
            return NEVER;
        };
        if device.in_flight_due != NEVER {
            return device.deadline;
        }
        if device.due < self.finish_at {
            device.due
        } else {
            NEVER
        }
    }

    fn act(&mut self, context: &mut ClientContext<'_>) {
        let device = &mut self.devices[context.client as usize];
        if device.in_flight_due != NEVER {
            if let Some(remaining) = context
                .active_time
                .remaining(device.sent_at, RESPONSE_TIMEOUT)
            {
                device.deadline = context.now + remaining;
                return;
            }
            context.stats.count(Count::Unanswered);
            device.in_flight_due = NEVER;
            return;
        }

        device.update_number += 1;
        device.in_flight_due = device.due;
        device.sent_at = context.active_time;
        device.deadline = context.now + RESPONSE_TIMEOUT;
        device.due += self.settings.every.micros();

        let due = device.in_flight_due;
        let number = device.update_number;
        write_update(&mut self.payload, number, &self.padding, number);
        context
            .names
            .fill_template(TOPIC, context.client, &mut self.topic);
        let pending_ack = PendingAck {
            activity: self.activity_index,
            number,
            due,
        };
        context.publish(&self.topic, 1, self.payload.as_bytes(), pending_ack);
    }

    fn filters(&self, client: u32, names: &Names, filters: &mut Vec<String>) {
        if client != names.checker() {
            for suffix in ["accepted", "rejected"] {
                let mut filter = String::new();
                names.fill_template(TOPIC, client, &mut filter);
                filters.push(format!("{filter}/{suffix}"));
            }
        }
    }

    fn on_message(&mut self, message: &Message<'_>, context: &mut ClientContext<'_>) -> bool {
        let is_accepted = message.topic.ends_with("/shadow/update/accepted");
        if !is_accepted && !message.topic.ends_with("/shadow/update/rejected") {
            return false;
        }
        let Some(device) = self.devices.get_mut(context.client as usize) else {
            return false;
        };
        if parse_client_token(message.payload) != Some(device.update_number)
            || device.in_flight_due == NEVER
        {
            context.stats.count(Count::Doubled);
            return true;
        }

        if is_accepted {
            context.stats.count(Count::UpdatesAccepted);
            context
                .stats
                .record_latency(Latency::Update, device.in_flight_due, context.now);
        } else {
            context.stats.count(Count::UpdatesRejected);
        }
        device.in_flight_due = NEVER;
        true
    }

    fn on_connect(&mut self, _client: u32) {}

    fn on_unacknowledged(&mut self, device: u32, pending_ack: PendingAck) {
        let device = &mut self.devices[device as usize];
        if device.update_number == pending_ack.number {
            device.in_flight_due = NEVER;
        }
    }

    fn is_drained(&self) -> bool {
        let mut devices = self.devices.iter();
        devices.all(|device| device.in_flight_due == NEVER && device.due >= self.finish_at)
    }

    fn finalize(&mut self, stats: &mut Stats, now: Micros) {
        for device in &self.devices {
            if device.in_flight_due != NEVER {
                stats.count(Count::Unanswered);
                stats.record_latency(Latency::Update, device.in_flight_due, now);
            }
            let overdue = self.finish_at.saturating_sub(device.due);
            stats.add(
                Count::Overdue,
                overdue.div_ceil(self.settings.every.micros()),
            );
        }
    }
}

/// Replaces `payload` with an update of the reported state.
pub(super) fn write_update(payload: &mut String, number: u32, padding: &str, token: impl Display) {
    payload.clear();
    write!(
        payload,
        r#"{{"state":{{"reported":{{"count":{number},"filling":"{padding}"}}}},"clientToken":"{token}"}}"#
    )
    .expect("writing to a String cannot fail");
}

/// Extracts the numeric client token from a response.
fn parse_client_token(payload: &[u8]) -> Option<u32> {
    let text = std::str::from_utf8(payload).ok()?;
    let (_, rest) = text.split_once(r#""clientToken""#)?;
    let rest = rest.trim_start_matches([':', ' ', '"']);
    let end = rest.find(|c: char| !c.is_ascii_digit())?;
    rest.get(..end)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_token_is_found_regardless_of_formatting() {
        assert_eq!(
            parse_client_token(br#"{"a":1,"clientToken":"17","b":2}"#),
            Some(17)
        );
        assert_eq!(parse_client_token(br#"{"clientToken": "8"}"#), Some(8));
        assert_eq!(parse_client_token(br#"{"clientToken":"x"}"#), None);
        assert_eq!(parse_client_token(b"{}"), None);
    }
}
