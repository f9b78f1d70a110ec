//! Tracks periods in which an owner's lease has lapsed. It rejects heartbeats, connects and
//! reconciliations meanwhile, so that time must not count as silence of clients or gateways.

use std::time::Duration;

use parking_lot::Mutex;
use umbel_core::time::Tick;

/// Threshold for a long lease lapse. A shorter one only causes commands to be rejected while it
/// lasts.
const LONG_LAPSE: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct LeaseLapse(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    lapsed_at: Option<Tick>,
    long_lapse_ended_at: Option<Tick>,
}

impl LeaseLapse {
    /// Records that there is no lease. Returns `true` once the lapse is long.
    pub(crate) fn mark_lapsed(&self, now: Tick) -> bool {
        now - *self.0.lock().lapsed_at.get_or_insert(now) >= LONG_LAPSE
    }

    /// Records a valid lease. `is_resumed` means the same term. A new term resets all timers
    /// anyway.
    pub(crate) fn end(&self, now: Tick, is_resumed: bool) {
        let mut state = self.0.lock();
        let was_long = state
            .lapsed_at
            .take()
            .is_some_and(|since| now - since >= LONG_LAPSE);
        if !is_resumed || was_long {
            state.long_lapse_ended_at = is_resumed.then_some(now);
        }
    }

    /// The end time of the last long lapse.
    pub(crate) fn long_ended(&self) -> Option<Tick> {
        self.0.lock().long_lapse_ended_at
    }

    /// Returns `true` during a lapse, and for `window` after a long one.
    pub(crate) fn is_recent(&self, now: Tick, window: Duration) -> bool {
        let state = self.0.lock();
        state.lapsed_at.is_some()
            || state
                .long_lapse_ended_at
                .is_some_and(|ended_at| now - ended_at < window)
    }
}
