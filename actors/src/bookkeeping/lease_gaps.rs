//! Times in which an owner may not speak for its shard, because its lease has lapsed. It refuses heartbeats, connects and
//! comparisons meanwhile, so they are nobody else's silence.

use std::time::Duration;

use parking_lot::Mutex;
use umbel_core::time::Tick;

/// A shorter lapse costs nothing but the commands that are refused meanwhile.
const LONG: Duration = Duration::from_secs(3);

/// Of one shard.
#[derive(Debug, Default)]
pub(crate) struct Lapse(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    since: Option<Tick>,
    long_ended: Option<Tick>,
}

impl Lapse {
    /// There is no lease; whether that has lasted long.
    pub(crate) fn goes_on(&self, now: Tick) -> bool {
        now - *self.0.lock().since.get_or_insert(now) >= LONG
    }

    /// There is a lease. `is_resumed`: in the same term; in another, everything is timed anew anyway.
    pub(crate) fn end(&self, now: Tick, is_resumed: bool) {
        let mut state = self.0.lock();
        let was_long = state.since.take().is_some_and(|since| now - since >= LONG);
        if !is_resumed || was_long {
            state.long_ended = is_resumed.then_some(now);
        }
    }

    /// When the last long one ended.
    pub(crate) fn long_ended(&self) -> Option<Tick> {
        self.0.lock().long_ended
    }

    /// Whether there is one, or a long one ended less than this ago.
    pub(crate) fn is_recent(&self, now: Tick, within: Duration) -> bool {
        let state = self.0.lock();
        state.since.is_some() || state.long_ended.is_some_and(|ended| now - ended < within)
    }
}
