//! Measures how long the worker is behind, so that timeouts do not blame the server for that time.

use super::clock::{Micros, NEVER, SECOND};

/// Longest sleep of an idle worker. Below [`TOLERANCE`], so that sleep never counts as lag.
pub(super) const SLEEP_MAX: Micros = SECOND / 10;
/// Time between two complete rounds of the event loop that is not lag.
const TOLERANCE: Micros = SECOND / 4;

/// A time on a clock that stops while the worker is behind. All timeouts use this clock.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ActiveTime(Micros);

impl ActiveTime {
    /// Returns the rest of a timeout that started at `start`, or `None` if it has expired.
    pub(super) fn remaining(self, start: Self, timeout: Micros) -> Option<Micros> {
        let elapsed = self.0.saturating_sub(start.0);
        (elapsed < timeout).then(|| timeout - elapsed)
    }
}

pub(super) struct Lag {
    caught_up_at: Micros,
    /// Sum of the lags before `caught_up_at`.
    total: Micros,
    longest: Micros,
}

impl Lag {
    pub(super) const fn new(now: Micros) -> Self {
        Self {
            caught_up_at: now,
            total: 0,
            longest: 0,
        }
    }

    /// Records a round of the event loop that left no timers and no socket events for the next.
    pub(super) fn catch_up(&mut self, now: Micros) {
        self.longest = self.longest(now);
        self.total += self.current(now);
        self.caught_up_at = now;
    }

    /// Ends the measurement. Later time is not lag.
    pub(super) fn stop(&mut self, now: Micros) {
        self.catch_up(now);
        self.caught_up_at = NEVER;
    }

    pub(super) fn longest(&self, now: Micros) -> Micros {
        self.longest.max(self.current(now))
    }

    pub(super) const fn active_time(&self, now: Micros) -> ActiveTime {
        ActiveTime(now - self.total - self.current(now))
    }

    const fn current(&self, now: Micros) -> Micros {
        now.saturating_sub(self.caught_up_at.saturating_add(TOLERANCE))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_runs_only_while_the_worker_keeps_up() {
        let mut lag = Lag::new(0);
        let start = lag.active_time(0);
        let resumed = 60 * SECOND;
        let remaining = lag.active_time(resumed).remaining(start, SECOND);
        assert_eq!(remaining, Some(SECOND - TOLERANCE));

        for round in 0..10 {
            lag.catch_up(resumed + round * SLEEP_MAX);
        }
        let end = resumed + SECOND;
        assert_eq!(lag.active_time(end).remaining(start, SECOND), None);
        assert_eq!(lag.longest(end), resumed - TOLERANCE);
    }
}
