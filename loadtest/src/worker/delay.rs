//! Holds back the output of devices, as a slow link or a microcontroller does.

use std::collections::{HashMap, VecDeque};

use super::clock::{Micros, NEVER, now};

pub(super) struct DelayQueue {
    delay: Micros,
    /// The checker observes the server, so its output has no delay.
    checker: u32,
    /// Chunks of output with their release times, by client.
    chunks: HashMap<u32, VecDeque<(Micros, Vec<u8>)>>,
}

impl DelayQueue {
    pub(super) fn new(delay: Micros, checker: u32) -> Self {
        Self {
            delay,
            checker,
            chunks: HashMap::new(),
        }
    }

    /// Queues the output of a delayed client. Returns the bytes to send immediately.
    pub(super) fn delay_output<'a>(&mut self, client: u32, bytes: &'a [u8]) -> &'a [u8] {
        if self.delay == 0 || client == self.checker || bytes.is_empty() {
            return bytes;
        }
        let chunks = self.chunks.entry(client).or_default();
        chunks.push_back((now() + self.delay, bytes.to_vec()));
        &[]
    }

    /// Returns the release time of a client's oldest chunk.
    pub(super) fn due(&self, client: u32) -> Micros {
        let oldest = self.chunks.get(&client).and_then(VecDeque::front);
        oldest.map_or(NEVER, |(due, _)| *due)
    }

    /// Takes a client's oldest chunk if it is due at `now`.
    pub(super) fn pop(&mut self, client: u32, now: Micros) -> Option<Vec<u8>> {
        if self.due(client) > now {
            return None;
        }
        let chunks = self.chunks.get_mut(&client)?;
        let (_, bytes) = chunks.pop_front()?;
        if chunks.is_empty() {
            self.clear(client);
        }
        Some(bytes)
    }

    pub(super) fn clear(&mut self, client: u32) {
        self.chunks.remove(&client);
    }
}
