//! The lease clock, which keeps running while the process is paused or the machine is suspended.
//!
//! `Instant` uses `CLOCK_MONOTONIC` on Linux, which stops during suspend. A resumed owner would
//! then trust a lease that has long expired on its followers.

use std::{cell::OnceCell, time::Duration};

use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

thread_local! {
    /// The same moment on both clocks.
    static RUNTIME_ORIGIN: OnceCell<(BootInstant, Instant)> = const { OnceCell::new() };
}

/// Makes the leases of this thread follow tokio's clock, for tests that pause it.
pub fn use_runtime_clock() {
    let now = (BootInstant::now(), Instant::now());
    RUNTIME_ORIGIN.with(|origin| *origin.get_or_init(|| now));
}

/// Nanoseconds since the machine booted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BootInstant(u64);

impl BootInstant {
    pub(crate) fn now() -> Self {
        if let Some(hooks) = umbel_storage::simulation::hooks() {
            return Self::default().plus((hooks.uptime)());
        }
        if let Some((uptime, origin)) = RUNTIME_ORIGIN.with(|origin| origin.get().copied()) {
            return uptime.plus(origin.elapsed());
        }

        let now = clock_gettime(ClockId::Boottime);
        let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
        let nanos = u64::try_from(now.tv_nsec).unwrap_or(0);
        Self(seconds.saturating_mul(1_000_000_000).saturating_add(nanos))
    }

    #[cfg(test)]
    pub(crate) const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    #[must_use]
    pub(crate) fn plus(self, duration: Duration) -> Self {
        Self(
            self.0
                .saturating_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)),
        )
    }

    #[must_use]
    pub(crate) fn minus(self, duration: Duration) -> Self {
        Self(
            self.0
                .saturating_sub(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)),
        )
    }

    /// Time since `earlier`, saturating at zero.
    pub(crate) fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}
