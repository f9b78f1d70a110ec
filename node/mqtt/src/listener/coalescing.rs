//! Coalescing of accepts, as network cards do it with interrupts: in a storm, connections are taken some at a time.
//!
//! A connect wakes half a dozen threads and syncs the log, whether it comes alone or with ten others. A device that comes
//! alone never waits.

use std::time::Duration;

use tokio::time::Instant;

/// How long connections gather in the system's queue.
pub(super) const GATHER: Duration = Duration::from_millis(4);
/// Gathering is worth it while so many come meanwhile.
const WORTH: u32 = 3;
/// The rate of connects is measured over so long.
const OBSERVED: Duration = Duration::from_millis(32);
/// Clients that wait for one connect before they begin the next only become slower by gathering. It ends when less than this is
/// left of the rate …
const RATE_KEPT: f64 = 0.75;
/// … and is not tried again before this.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// Decides when an accept loop waits.
#[derive(Debug)]
pub(super) struct Coalescing {
    /// While it gathers: how many came in a second before that.
    rate_before: Option<f64>,
    /// Connections since the queue was last empty.
    batch: u32,
    since: Instant,
    /// Connections since then.
    observed: u32,
    not_before: Instant,
}

impl Coalescing {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            rate_before: None,
            batch: 0,
            since: now,
            observed: 0,
            not_before: now,
        }
    }

    pub(super) const fn accepted(&mut self) {
        self.batch = self.batch.saturating_add(1);
        self.observed = self.observed.saturating_add(1);
    }

    /// The queue is empty: whether to wait for [`GATHER`] before it is looked at again.
    pub(super) fn gathers(&mut self, now: Instant) -> bool {
        let (batch, rate) = (std::mem::take(&mut self.batch), self.rate(now));
        if let Some(before) = self.rate_before {
            if batch < WORTH || rate.is_some_and(|rate| rate < before * RATE_KEPT) {
                self.rate_before = None;
                self.not_before = now + RETRY_AFTER;
            }
        } else if now >= self.not_before {
            self.rate_before = rate.filter(|rate| rate * GATHER.as_secs_f64() >= f64::from(WORTH));
        }
        self.rate_before.is_some()
    }

    /// Connections a second, whenever they have been observed for long enough.
    fn rate(&mut self, now: Instant) -> Option<f64> {
        let span = now.duration_since(self.since);
        (span >= OBSERVED).then(|| {
            self.since = now;
            f64::from(std::mem::take(&mut self.observed)) / span.as_secs_f64()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// For how much of a second the loop waits, when a connection comes `every` so long, and so many while it waits.
    fn waited(every: Duration, meanwhile: u32) -> Duration {
        let start = Instant::now();
        let (mut coalescing, mut now) = (Coalescing::new(start), start);
        let mut waited = Duration::ZERO;
        while now < start + SECOND {
            let (passed, came) = if coalescing.gathers(now) {
                waited += GATHER;
                (GATHER, meanwhile)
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
