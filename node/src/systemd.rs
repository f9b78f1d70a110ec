//! What systemd is told, if it started this process.

use std::{convert::Infallible, time::Duration};

use sd_notify::NotifyState;
use tokio::time::interval;
use umbel_actors::tasks::{Next, Task, TaskHandle};

/// How often it hears that a start goes on, and by how much longer it is to wait each time.
const STARTS_EVERY: Duration = Duration::from_secs(5);
const STARTS_FOR_MICROS: u32 = 30_000_000;

/// What a node may need to hand over its shards and to close its stores once its clients are gone.
const AFTER_DRAIN: Duration = Duration::from_secs(10);

/// Tells it; without systemd there is nobody to tell.
pub(crate) fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(false, &[state]) {
        tracing::debug!(%error, "cannot notify systemd");
    }
}

/// It ends a service that takes long to start, unless it hears that the start goes on: a large state is read row by row, and
/// a damaged one is rebuilt. From a process whose threads all hang it hears nothing.
pub(crate) async fn ask_for_time() -> Infallible {
    let mut ticks = interval(STARTS_EVERY);
    loop {
        ticks.tick().await;
        notify(NotifyState::ExtendTimeoutUsec(STARTS_FOR_MICROS));
    }
}

/// It kills a service that takes longer to stop than its unit says, unless it hears how long the clients are given.
pub(crate) fn stopping(drain: Duration) {
    notify(NotifyState::Stopping);
    let needed = (drain + AFTER_DRAIN).as_micros();
    notify(NotifyState::ExtendTimeoutUsec(
        u32::try_from(needed).unwrap_or(u32::MAX),
    ));
}

/// Tells it that the runtime still turns, as often as it asked for.
pub(crate) fn watchdog() -> Option<TaskHandle> {
    let mut micros = 0;
    if !sd_notify::watchdog_enabled(false, &mut micros) {
        return None;
    }
    let every = Duration::from_micros(micros) / 3;
    Some(Task::new("systemd_watchdog").every(every).spawn_fn(|| {
        notify(NotifyState::Watchdog);
        Next::Scheduled
    }))
}
