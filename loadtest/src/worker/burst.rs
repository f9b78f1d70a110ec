//! Open-loop shadow updates: devices keep their schedule, however slowly the server responds.
//!
//! The client token carries the scheduled time, so an update in flight needs no state. The shadow
//! activity subscribes to the responses.

use super::{
    activity::{Activity, ClientContext},
    clock::{Micros, NEVER},
    names::Names,
    packet::Message,
    pending::PendingAck,
    shadow::{TOPIC, write_update},
    stats::Stats,
    wheel::first_due,
};
use crate::{
    assignment::Assignment,
    measure::{Count, Latency},
    shape,
};

const TOKEN_PREFIX: &str = "burst-";

pub(super) struct Burst {
    settings: shape::Burst,
    activity_index: u8,
    /// Scheduled time of each device's next update.
    due: Vec<Micros>,
    ends_at: Micros,
    sent: u32,
    /// Updates that got a response or lost their connection.
    completed: u32,
    topic: String,
    payload: String,
    padding: String,
}

impl Burst {
    pub(super) fn new(settings: shape::Burst, activity_index: u8, assignment: &Assignment) -> Self {
        let shadow = assignment.shape.shadow.as_ref();
        Self {
            settings,
            activity_index,
            due: vec![NEVER; assignment.devices() as usize],
            ends_at: NEVER,
            sent: 0,
            completed: 0,
            topic: String::new(),
            payload: String::new(),
            padding: "x".repeat(shadow.map_or(0, |shadow| shadow.bytes)),
        }
    }

    /// Counts the updates from `due` until the end of the burst as overdue.
    fn count_overdue(&self, due: Micros, stats: &mut Stats) {
        let remaining = self.ends_at.saturating_sub(due);
        stats.add(
            Count::Overdue,
            remaining.div_ceil(self.settings.every.micros()),
        );
    }
}

impl Activity for Burst {
    fn begin(&mut self, at: Micros, assignment: &Assignment) {
        let start = at + self.settings.after.micros();
        self.ends_at = start + self.settings.duration.micros();
        for (device, due) in (0..).zip(&mut self.due) {
            if assignment.is_steady(device) {
                *due = first_due(start, self.settings.every.micros());
            }
        }
    }

    fn finish(&mut self, at: Micros) {
        self.ends_at = self.ends_at.min(at);
    }

    fn needs_checker(&self) -> bool {
        false
    }

    fn due(&self, client: u32) -> Micros {
        let due = self.due.get(client as usize).copied();
        due.filter(|due| *due < self.ends_at).unwrap_or(NEVER)
    }

    fn act(&mut self, context: &mut ClientContext<'_>) {
        let device = context.client as usize;
        let due = self.due[device];
        if context.now > self.ends_at {
            // Sending the backlog would prolong the burst.
            self.due[device] = NEVER;
            return self.count_overdue(due, context.stats);
        }

        self.due[device] += self.settings.every.micros();
        self.sent += 1;
        write_update(
            &mut self.payload,
            self.sent,
            &self.padding,
            format_args!("{TOKEN_PREFIX}{due}"),
        );
        context
            .names
            .fill_template(TOPIC, context.client, &mut self.topic);

        let pending_ack = PendingAck {
            activity: self.activity_index,
            number: self.sent,
            due,
        };
        context.publish(&self.topic, 1, self.payload.as_bytes(), pending_ack);
    }

    fn filters(&self, _client: u32, _names: &Names, _filters: &mut Vec<String>) {}

    fn on_message(&mut self, message: &Message<'_>, context: &mut ClientContext<'_>) -> bool {
        let Some(due) = scheduled_time(message.payload) else {
            return false;
        };

        if message.topic.ends_with("/accepted") {
            self.completed += 1;
            context.stats.count(Count::UpdatesAccepted);
            context
                .stats
                .record_latency(Latency::Update, due, context.now);
        } else if message.topic.ends_with("/rejected") {
            self.completed += 1;
            context.stats.count(Count::UpdatesRejected);
        }
        true
    }

    fn on_connect(&mut self, _client: u32) {}

    fn on_unacknowledged(&mut self, _client: u32, _pending_ack: PendingAck) {
        self.completed += 1;
    }

    fn is_drained(&self) -> bool {
        self.completed >= self.sent
    }

    fn finalize(&mut self, stats: &mut Stats, _now: Micros) {
        stats.add(
            Count::Unanswered,
            self.sent.saturating_sub(self.completed).into(),
        );
        for due in &self.due {
            self.count_overdue(*due, stats);
        }
    }
}

fn scheduled_time(response: &[u8]) -> Option<Micros> {
    let (_, token) = std::str::from_utf8(response)
        .ok()?
        .rsplit_once(TOKEN_PREFIX)?;
    token.split_once('"')?.0.parse().ok()
}
