//! AIMD limit on concurrent initial connects.
//!
//! An overloaded server wastes its time on clients that have already timed out. Reconnects bypass
//! the limit, because real devices do not coordinate.

use std::collections::VecDeque;

use super::clock::{Micros, SECOND};

/// A slower connect indicates overload.
const TARGET_LATENCY: Micros = SECOND;
/// Factor applied to the window on overload.
const DECREASE_FACTOR: f64 = 0.7;
const INITIAL_WINDOW: f64 = 8.0;

pub(super) struct ConnectLimiter {
    /// Upper bound of the window. `None` disables the limiter.
    max_window: Option<f64>,
    /// Current concurrency limit.
    window: f64,
    in_flight: usize,
    /// Time of the last decrease.
    decreased_at: Option<Micros>,
    waiting: VecDeque<u32>,
}

impl ConnectLimiter {
    pub(super) fn new(max_window: Option<u32>) -> Self {
        let max_window = max_window.map(f64::from);
        Self {
            max_window,
            window: max_window.map_or(INITIAL_WINDOW, |max_window| max_window.min(INITIAL_WINDOW)),
            in_flight: 0,
            decreased_at: None,
            waiting: VecDeque::new(),
        }
    }

    /// Returns whether another connect may start.
    pub(super) fn is_open(&self) -> bool {
        self.max_window.is_none() || self.in_flight < self.window as usize
    }

    /// Queues a client until the window has space.
    pub(super) fn queue(&mut self, client: u32) {
        self.waiting.push_back(client);
    }

    /// Dequeues a client if the window has space.
    pub(super) fn next(&mut self) -> Option<u32> {
        self.is_open().then(|| self.waiting.pop_front()).flatten()
    }

    /// Drops all queued clients.
    pub(super) fn close(&mut self) {
        self.waiting.clear();
    }

    pub(super) const fn record_connect_start(&mut self) {
        self.in_flight += 1;
    }

    /// Records the result of an attempt that started at `dialed_at`.
    pub(super) fn record_connect_end(
        &mut self,
        dialed_at: Micros,
        now: Micros,
        is_connected: bool,
    ) {
        self.in_flight -= 1;
        let Some(max_window) = self.max_window else {
            return;
        };

        if is_connected && now.saturating_sub(dialed_at) < TARGET_LATENCY {
            // Slow start doubles the window per round until the first decrease. After that it grows
            // by one per round.
            let increase = if self.decreased_at.is_none() {
                1.0
            } else {
                1.0 / self.window
            };
            self.window = (self.window + increase).min(max_window);
        } else if self
            .decreased_at
            .is_none_or(|decreased_at| dialed_at > decreased_at)
        {
            // Attempts from before the last decrease do not decrease it again.
            self.window = (self.window * DECREASE_FACTOR).max(1.0);
            self.decreased_at = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a serial server with `capacity` connects per second, and returns the final
    /// concurrency.
    fn settled(capacity: u64, max: u32) -> usize {
        let mut limiter = ConnectLimiter::new(Some(max));
        let (mut now, mut start_times) = (SECOND, VecDeque::new());
        for _ in 0..20_000 {
            while limiter.is_open() {
                limiter.record_connect_start();
                start_times.push_back(now);
            }
            now += SECOND / capacity;
            limiter.record_connect_end(start_times.pop_front().unwrap(), now, true);
        }
        start_times.len()
    }

    #[test]
    fn concurrency_converges_to_one_second_of_server_capacity() {
        for capacity in [20, 200, 2000] {
            let under_way = settled(capacity, 10_000) as u64;
            let fits = capacity / 2..=capacity + 1;
            assert!(fits.contains(&under_way), "{capacity}: {under_way}");
        }
        assert!(settled(2000, 100) <= 100);
    }

    #[test]
    fn without_a_limit_no_client_waits() {
        let mut limiter = ConnectLimiter::new(None);
        for _ in 0..1000 {
            assert!(limiter.is_open());
            limiter.record_connect_start();
        }
    }
}
