//! Polls for a state instead of sleeping for a fixed time.

use std::{
    fmt::Display,
    thread::sleep,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};

const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Polls `look` until it returns a value or an error. Fails with `what` after `within`.
#[expect(
    clippy::disallowed_methods,
    reason = "the one place that waits; callers have a thread of their own"
)]
pub fn until<T>(
    within: Duration,
    what: impl Display,
    mut look: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let began = Instant::now();
    loop {
        let poll = Instant::now();
        if let Some(value) = look()? {
            return Ok(value);
        }
        let waited = began.elapsed();
        ensure!(waited < within, "did not come within {within:?}: {what}");
        // An expensive poll waits longer, so that it leaves the CPU to the nodes.
        sleep((poll.elapsed() * 8).clamp(PAUSE_MIN, PAUSE_MAX));
    }
}
