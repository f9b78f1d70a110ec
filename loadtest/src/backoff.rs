//! Exponential reconnect backoff with jitter, so that devices that disconnect together do not
//! reconnect together.

use std::time::Duration;

use rand::RngExt;
use umbel_core::backoff::{self, Jitter};

const DELAY_INITIAL: Duration = Duration::from_millis(500);
const DELAY_MAX: Duration = Duration::from_secs(30);

/// Returns a random delay for the next attempt after `failures` earlier failures.
pub(crate) fn jittered_delay(failures: u32) -> Duration {
    let backoff = backoff::Backoff {
        first: DELAY_INITIAL,
        max: DELAY_MAX,
        jitter: Jitter::Half,
    };
    backoff.delay(failures, rand::rng().random())
}

/// Backoff state: the number of consecutive failures.
pub(crate) struct Backoff(u32);

impl Backoff {
    pub(crate) const fn new() -> Self {
        Self(0)
    }

    /// Counts a failure and returns the delay.
    pub(crate) fn after_failure(&mut self) -> Duration {
        let delay = jittered_delay(self.0);
        self.0 += 1;
        delay
    }

    /// Resets the backoff.
    pub(crate) const fn succeeded(&mut self) {
        self.0 = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_longest_and_start_again_after_a_success() {
        let mut backoff = Backoff::new();
        let first = backoff.after_failure();
        assert!(
            first >= DELAY_INITIAL / 2 && first < DELAY_INITIAL,
            "{first:?}"
        );
        let second = backoff.after_failure();
        assert!(
            second >= DELAY_INITIAL && second < DELAY_INITIAL * 2,
            "{second:?}"
        );
        for _ in 0..20 {
            assert!(backoff.after_failure() < DELAY_MAX);
        }
        assert!(backoff.after_failure() >= DELAY_MAX / 2);
        backoff.succeeded();
        assert!(backoff.after_failure() < DELAY_INITIAL);
    }
}
