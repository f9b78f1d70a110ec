//! Detects a mass disconnect. A fast disk would otherwise commit most disconnects one by one, which
//! takes CPU time from the remaining clients.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

const WINDOW: Duration = Duration::from_millis(50);
/// Disconnects per window that start a storm: 4,000 per second.
const STORM_THRESHOLD: usize = 200;
/// In a storm, each shard collects its disconnects for this long, unless a batch fills up first.
pub(super) const STORM_LINGER: Duration = Duration::from_millis(300);

#[derive(Default)]
pub(crate) struct DisconnectRate(Mutex<State>);

#[derive(Default)]
struct State {
    window_ends_at: Option<Instant>,
    count: usize,
    storm_ends_at: Option<Instant>,
}

impl DisconnectRate {
    /// Counts a disconnect, and returns whether it is part of a storm.
    pub(crate) fn record(&self, now: Instant) -> bool {
        let mut state = self.0.lock();
        if state.window_ends_at <= Some(now) {
            state.window_ends_at = Some(now + WINDOW);
            state.count = 0;
        }

        state.count += 1;
        if state.count > STORM_THRESHOLD {
            state.storm_ends_at = Some(now + STORM_LINGER);
        }
        state.storm_ends_at > Some(now)
    }

    pub(super) fn is_storm(&self, now: Instant) -> bool {
        self.0.lock().storm_ends_at > Some(now)
    }
}
