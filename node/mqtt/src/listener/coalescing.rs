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
/// A storm is recognised over so many times [`GATHER`].
const OBSERVED: u32 = 8;
/// Clients that connect one after the other only become slower by it: it is not tried again before this.
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// Decides when an accept loop waits.
#[derive(Debug)]
pub(super) struct Coalescing {
    is_on: bool,
    since: Instant,
    /// Connections since then.
    accepted: u32,
    not_before: Instant,
}

impl Coalescing {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            is_on: false,
            since: now,
            accepted: 0,
            not_before: now,
        }
    }

    pub(super) const fn accepted(&mut self) {
        self.accepted = self.accepted.saturating_add(1);
    }

    /// The queue is empty: whether to wait for [`GATHER`] before it is looked at again.
    pub(super) fn gathers(&mut self, now: Instant) -> bool {
        let span = now.duration_since(self.since);
        if self.is_on {
            self.is_on = self.accepted >= WORTH;
            self.not_before = now + RETRY_AFTER;
        } else if span >= GATHER * OBSERVED {
            let is_storm = GATHER.saturating_mul(self.accepted / WORTH) >= span;
            self.is_on = is_storm && now >= self.not_before;
        } else {
            return false;
        }
        (self.since, self.accepted) = (now, 0);
        self.is_on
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
    }
}
