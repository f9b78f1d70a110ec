//! Devices that drop their connections: a few again and again (flapping), or the whole fleet at once (a storm).
//!
//! A device goes without a word, as when its network fails, and comes back after a pause.

use rand::Rng;

use super::{
    activity::{Activity, Leave, Turn},
    clock::{Micros, NEVER},
    names::Names,
    packet::Message,
    pending::Promise,
    stats::Stats,
    wheel::TICK,
};
use crate::{assignment::Assignment, backoff, shape};

pub(super) struct Restless {
    reason: Reason,
    /// When each device goes next.
    due: Vec<Micros>,
    finish: Micros,
}

pub(super) enum Reason {
    Flapping(shape::Flapping),
    Storm(shape::Storm),
}

impl Restless {
    pub(super) fn new(reason: Reason, assignment: &Assignment) -> Self {
        Self {
            reason,
            due: vec![NEVER; assignment.devices() as usize],
            finish: NEVER,
        }
    }
}

impl Activity for Restless {
    fn begin(&mut self, at: Micros, assignment: &Assignment) {
        for (device, due) in self.due.iter_mut().enumerate() {
            let is_steady = assignment.is_steady(device as u32);
            *due = match &self.reason {
                Reason::Flapping(flapping) if assignment.is_flapping(device as u32) => {
                    at + rand::rng().random_range(0..flapping.every.micros())
                },
                Reason::Storm(storm) if is_steady => at + storm.after.micros(),
                Reason::Flapping(_) | Reason::Storm(_) => NEVER,
            };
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

    fn act(&mut self, turn: &mut Turn<'_>) {
        let Some(due) = self.due.get_mut(turn.client as usize) else {
            return;
        };
        let leave = match &self.reason {
            Reason::Flapping(flapping) => {
                let back = turn.now + flapping.away.micros();
                *due = (back + flapping.every.micros()).next_multiple_of(TICK);
                // That it stays away is its own doing.
                Leave::Back {
                    since: back,
                    at: back,
                }
            },
            Reason::Storm(_) => {
                let pause = backoff::jittered_delay(0);
                let since = std::mem::replace(due, NEVER);
                let at = turn.now + pause.as_micros() as Micros;
                Leave::Back { since, at }
            },
        };
        turn.leave = Some(leave);
    }

    fn filters(&self, _client: u32, _names: &Names, _filters: &mut Vec<String>) {}

    fn hear(&mut self, _message: &Message<'_>, _turn: &mut Turn<'_>) -> bool {
        false
    }

    fn connected(&mut self, _client: u32) {}

    fn give_up(&mut self, _client: u32, _promise: Promise) {}

    fn is_settled(&self) -> bool {
        true
    }

    fn conclude(&mut self, _stats: &mut Stats, _now: Micros) {}
}
