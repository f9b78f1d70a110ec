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
    rate_before: Option<f64>,
    /// Connections since the queue was last empty.
    batch: u32,
    window_start: Instant,
    /// Connections accepted after `window_start`.
    accepted_in_window: u32,
    not_before: Instant,
}

impl Coalescing {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            rate_before: None,
            batch: 0,
            window_start: now,
            accepted_in_window: 0,
            not_before: now,
        }
    }

    pub(super) const fn accepted(&mut self) {
        self.batch = self.batch.saturating_add(1);
        self.accepted_in_window = self.accepted_in_window.saturating_add(1);
    }

    /// Call when the queue is empty. Returns whether to sleep for [`COALESCE_DELAY`] before the
    /// next accept.
    pub(super) fn should_wait(&mut self, now: Instant) -> bool {
        let batch = std::mem::take(&mut self.batch);
        let rate = self.rate(now);
        if let Some(rate_before) = self.rate_before {
            if batch < BATCH_SIZE_MIN
                || rate.is_some_and(|rate| rate < rate_before * RATE_FRACTION_MIN)
            {
                self.rate_before = None;
                self.not_before = now + RETRY_AFTER;
            }
        } else if now >= self.not_before {
            self.rate_before = rate
                .filter(|rate| rate * COALESCE_DELAY.as_secs_f64() >= f64::from(BATCH_SIZE_MIN));
        }
        self.rate_before.is_some()
    }

    /// Returns the connects per second at the end of each measurement window.
    fn rate(&mut self, now: Instant) -> Option<f64> {
        let span = now.duration_since(self.window_start);
        (span >= RATE_WINDOW).then(|| {
            self.window_start = now;
            f64::from(std::mem::take(&mut self.accepted_in_window)) / span.as_secs_f64()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Simulates one second and returns the total delay. Connections arrive at the interval
    /// `every`, and `meanwhile` of them per delay.
    fn waited(every: Duration, meanwhile: u32) -> Duration {
        let start = Instant::now();
        let (mut coalescing, mut now) = (Coalescing::new(start), start);
        let mut waited = Duration::ZERO;
        while now < start + SECOND {
            let (passed, came) = if coalescing.should_wait(now) {
                waited += COALESCE_DELAY;
                (COALESCE_DELAY, meanwhile)
            } else {
                (every, 1)
            };
            now += passed;
            (0..came).for_each(|_| coalescing.accepted());
        }
        waited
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
