//! Congestion window for the shadow requests of one connection.
//!
//! An app that updates 10,000 shadows sends all requests at once. Requests that are read queue up
//! at the owners, where they time out and are retried. Unread requests wait in the socket at no
//! cost. Reading therefore pauses at a limit of open requests, which grows with fast responses and
//! shrinks with slow ones. Unlike a node-wide window, this keeps the order and does not delay other
//! clients.

use std::time::Duration;

use tokio::time::Instant;

/// Exceeds the open requests of one device with its named shadows.
const INITIAL_WINDOW: u16 = 32;
const WINDOW_MIN: u16 = 8;
/// Half the retry timeout for owners, and more than two of the longest round trips between nodes.
const TARGET_LATENCY: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct CongestionWindow {
    in_flight: u16,
    window: u16,
}

impl CongestionWindow {
    pub(super) const fn new() -> Self {
        Self {
            in_flight: 0,
            window: INITIAL_WINDOW,
        }
    }

    pub(super) const fn has_capacity(&self) -> bool {
        self.in_flight < self.window
    }

    /// Counts a new request and returns its start time.
    pub(super) fn begin(&mut self) -> Instant {
        self.in_flight = self.in_flight.saturating_add(1);
        Instant::now()
    }

    pub(super) fn end(&mut self, started_at: Instant) {
        if started_at.elapsed() >= TARGET_LATENCY {
            self.window = WINDOW_MIN.max(self.window - 1);
        } else if self.in_flight >= self.window / 2 {
            // Grow only under load. Infrequent requests reveal nothing about capacity.
            self.window = self.window.saturating_add(1);
        }
        self.in_flight = self.in_flight.saturating_sub(1);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use tokio::time::advance;

    use super::*;

    /// Saturates an owner that handles `capacity` requests per second. Returns the longest
    /// steady-state latency.
    async fn longest_wait(window: &mut CongestionWindow, capacity: u32) -> Duration {
        let (mut in_flight, mut longest) = (VecDeque::new(), Duration::ZERO);
        for number in 0..20_000 {
            while window.has_capacity() {
                in_flight.push_back(window.begin());
            }
            advance(Duration::from_secs(1) / capacity).await;
            let started_at = in_flight.pop_front().expect("the window is never empty");
            window.end(started_at);
            if number > 10_000 {
                longest = longest.max(started_at.elapsed());
            }
        }
        for started_at in in_flight {
            window.end(started_at);
        }
        longest
    }

    #[tokio::test(start_paused = true)]
    async fn requests_wait_for_about_a_second_however_slow_or_quick_the_owners_are() {
        let mut window = CongestionWindow::new();
        for capacity in [1_000, 20, 200] {
            let longest = longest_wait(&mut window, capacity).await;
            assert!(
                (TARGET_LATENCY..TARGET_LATENCY * 3).contains(&longest),
                "{capacity}: {longest:?}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn requests_one_by_one_do_not_open_the_window() {
        let mut congestion = CongestionWindow::new();
        for _ in 0..100 {
            let started_at = congestion.begin();
            congestion.end(started_at);
        }
        assert_eq!(congestion.window, INITIAL_WINDOW);
    }
}
