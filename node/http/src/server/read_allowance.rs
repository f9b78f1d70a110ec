//! Extends the timeouts of a connection while a slow client can still be reading a download.
//!
//! Socket buffers hide a client's progress: at 1 kB/s, a write can block for minutes, and the next request arrives
//! minutes after the last write.

use std::{pin::Pin, sync::Arc, time::Duration};

use hyper::rt::{Sleep, Timer};
use hyper_util::rt::TokioTimer;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Half of the promised 1 kB/s, which leaves room for TLS records and retransmissions.
const MILLIS_PER_BYTE: u64 = 2;
/// At 1 kB/s, this drains the buffers of TLS, of the limited socket and of a client with the defaults of Linux.
const ALLOWANCE_MAX: Duration = Duration::from_mins(10);

/// The time at which the slowest supported client has read all downloads of a connection.
#[derive(Clone, Default)]
pub(crate) struct ReadAllowance(Arc<Mutex<Option<Instant>>>);

impl ReadAllowance {
    pub(crate) fn add(&self, bytes: u64) {
        let total = self.remaining() + Duration::from_millis(bytes * MILLIS_PER_BYTE);
        *self.0.lock() = Some(Instant::now() + total.min(ALLOWANCE_MAX));
    }

    pub(super) fn remaining(&self) -> Duration {
        self.0.lock().map_or(Duration::ZERO, |end| {
            end.saturating_duration_since(Instant::now())
        })
    }
}

/// hyper uses this timer only to wait for the next request head.
impl Timer for ReadAllowance {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        TokioTimer::new().sleep(duration + self.remaining())
    }

    fn sleep_until(&self, deadline: std::time::Instant) -> Pin<Box<dyn Sleep>> {
        TokioTimer::new().sleep_until(deadline + self.remaining())
    }

    fn now(&self) -> std::time::Instant {
        TokioTimer::new().now()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_next_request_is_due_only_after_a_range_can_have_been_read() {
        let allowance = ReadAllowance::default();
        allowance.add(50_000);
        for expected in [120, 20] {
            let start = Instant::now();
            allowance
                .sleep_until(start.into_std() + Duration::from_secs(20))
                .await;
            assert_eq!(start.elapsed().as_secs(), expected);
        }
    }
}
