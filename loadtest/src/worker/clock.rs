//! The one clock that all worker processes share.

use rustix::time::{ClockId, clock_gettime};

/// Microseconds since boot. Comparable across processes.
pub(crate) type Micros = u64;

/// A moment that never comes.
pub(crate) const NEVER: Micros = Micros::MAX;

pub(crate) const SECOND: Micros = 1_000_000;

pub(crate) fn now() -> Micros {
    let time = clock_gettime(ClockId::Monotonic);
    let seconds = u64::try_from(time.tv_sec).unwrap_or_default();
    let nanos = u64::try_from(time.tv_nsec).unwrap_or_default();
    seconds * SECOND + nanos / 1000
}
