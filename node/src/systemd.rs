//! systemd notifications.

use std::{convert::Infallible, time::Duration};

use sd_notify::NotifyState;
use tokio::time::interval;
use umbel_actors::tasks::{Next, Task, TaskHandle};

/// Interval at which the start timeout is extended.
const EXTEND_INTERVAL: Duration = Duration::from_secs(5);
const EXTEND_BY_MICROS: u32 = 30_000_000;

/// Time for handing over shards and closing the stores after the clients are drained.
const AFTER_DRAIN: Duration = Duration::from_secs(10);

/// Notifies systemd. Does nothing outside systemd.
pub(crate) fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::debug!(%error, "cannot notify systemd");
    }
}

/// Keeps extending the start timeout, because loading or rebuilding a large state takes long. A
/// hung process stops extending it.
pub(crate) async fn extend_start_timeout() -> Infallible {
    let mut ticks = interval(EXTEND_INTERVAL);
    loop {
        ticks.tick().await;
        notify(NotifyState::ExtendTimeoutUsec(EXTEND_BY_MICROS));
    }
}

/// Announces the shutdown and extends the stop timeout to cover the drain.
pub(crate) fn stopping(drain_window: Duration) {
    notify(NotifyState::Stopping);
    let timeout_micros = (drain_window + AFTER_DRAIN).as_micros();
    notify(NotifyState::ExtendTimeoutUsec(
        u32::try_from(timeout_micros).unwrap_or(u32::MAX),
    ));
}

/// Starts the watchdog task if systemd enabled the watchdog.
pub(crate) fn watchdog() -> Option<TaskHandle> {
    let interval = sd_notify::watchdog_enabled()? / 3;
    Some(Task::new("systemd_watchdog").every(interval).spawn_fn(|| {
        notify(NotifyState::Watchdog);
        Next::Scheduled
    }))
}
