//! Accept coalescing, similar to interrupt coalescing. During a storm, connections are accepted in
//! batches.
//!
//! A connect wakes about six threads and syncs the log, whether it is alone or one of a batch. A
//! single connect is never delayed.

use std::time::Duration;

use tokio::time::Instant;

/// Time for connections to accumulate in the accept queue.
pub(super) const COALESCE_DELAY: Duration = Duration::from_millis(4);
/// Smallest batch that justifies the delay.
const BATCH_SIZE_MIN: u32 = 3;
/// Window for measuring the connect rate.
const RATE_WINDOW: Duration = Duration::from_millis(32);
/// Coalescing stops if the rate drops below this fraction of its earlier value. Clients that
/// connect sequentially only get slower.
const RATE_FRACTION_MIN: f64 = 0.75;
/// Delay before coalescing may start again.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// Decides when an accept loop waits.
#[derive(Debug)]
pub(super) struct Coalescing {
    /// While coalescing: the connects per second before it started.
    baseline_rate: Option<f64>,
    /// Connections since the queue was last empty.
    batch_size: u32,
    window_start: Instant,
    /// Connections accepted after `window_start`.
    accepted_in_window: u32,
    not_before: Instant,
}

impl Coalescing {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            baseline_rate: None,
            batch_size: 0,
            window_start: now,
            accepted_in_window: 0,
            not_before: now,
        }
    }

    pub(super) const fn accepted(&mut self) {
        self.batch_size = self.batch_size.saturating_add(1);
        self.accepted_in_window = self.accepted_in_window.saturating_add(1);
    }

    /// Call when the queue is empty. Returns whether to sleep for [`COALESCE_DELAY`] before the
    /// next accept.
    pub(super) fn should_wait(&mut self, now: Instant) -> bool {
        let batch_size = std::mem::take(&mut self.batch_size);
        let rate = self.rate(now);
        if let Some(baseline_rate) = self.baseline_rate {
            if batch_size < BATCH_SIZE_MIN
                || rate.is_some_and(|rate| rate < baseline_rate * RATE_FRACTION_MIN)
            {
                self.baseline_rate = None;
                self.not_before = now + RETRY_AFTER;
            }
        } else if now >= self.not_before {
            self.baseline_rate = rate
                .filter(|rate| rate * COALESCE_DELAY.as_secs_f64() >= f64::from(BATCH_SIZE_MIN));
        }
        self.baseline_rate.is_some()
    }

    /// Returns the connects per second at the end of each measurement window.
    fn rate(&mut self, now: Instant) -> Option<f64> {
        let elapsed = now.duration_since(self.window_start);
        (elapsed >= RATE_WINDOW).then(|| {
            self.window_start = now;
            f64::from(std::mem::take(&mut self.accepted_in_window)) / elapsed.as_secs_f64()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Simulates one second and returns the total delay. Connections arrive at the interval
    /// `interval`, and `arrivals_per_wait` of them per delay.
    fn waited(interval: Duration, arrivals_per_wait: u32) -> Duration {
        let start = Instant::now();
        let (mut coalescing, mut now) = (Coalescing::new(start), start);
        let mut total_wait = Duration::ZERO;
        while now < start + SECOND {
            let (elapsed, arrivals) = if coalescing.should_wait(now) {
                total_wait += COALESCE_DELAY;
                (COALESCE_DELAY, arrivals_per_wait)
            } else {
                (interval, 1)
            };
            now += elapsed;
            (0..arrivals).for_each(|_| coalescing.accepted());
        }
        total_wait
    }

    #[test]
    fn a_storm_is_taken_in_batches_and_a_trickle_at_once() {
        assert!(waited(Duration::from_micros(500), 8) > SECOND * 9 / 10);
        assert_eq!(waited(Duration::from_millis(2), 2), Duration::ZERO);
    }

    #[test]
    fn clients_that_connect_one_after_the_other_hardly_wait() {
        assert!(waited(Duration::from_micros(500), 1) < SECOND / 50);
        assert!(
            waited(Duration::from_micros(250), 4) < SECOND / 10,
            "four such"
        );
    }
}
