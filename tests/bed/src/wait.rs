//! Polls for a state instead of sleeping for a fixed time.

use std::{
    fmt::Display,
    thread::sleep,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};

const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Polls `probe` until it returns a value or an error. Fails with `description` after `within`.
#[expect(
    clippy::disallowed_methods,
    reason = "the one place that waits; callers have a thread of their own"
)]
pub fn until<T>(
    timeout: Duration,
    description: impl Display,
    mut probe: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let started_at = Instant::now();
    loop {
        let polled_at = Instant::now();
        if let Some(value) = probe()? {
            return Ok(value);
        }
        let elapsed = started_at.elapsed();
        ensure!(
            elapsed < timeout,
            "did not come within {timeout:?}: {description}"
        );
        // An expensive poll waits longer, so that it leaves the CPU to the nodes.
        sleep((polled_at.elapsed() * 8).clamp(PAUSE_MIN, PAUSE_MAX));
    }
}
