//! Retry delays. Jitter keeps a fleet from reconnecting all at once after a server outage.

use std::time::Duration;

/// Exponential backoff with jitter.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backoff {
    initial: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    pub(crate) fn new(initial: Duration, max: Duration) -> Self {
        // With a zero delay, retries would use a whole core.
        let initial = initial.max(Duration::from_millis(10));
        Self {
            initial,
            max: max.max(initial),
            next: initial,
        }
    }

    /// Returns the next delay: the one that the server requested, plus 25% to 100% of an interval that doubles.
    pub(crate) fn next_delay(&mut self, retry_after: Option<Duration>) -> Duration {
        let base = self.next;
        self.next = base.saturating_mul(2).min(self.max);
        let jittered = base / 1000 * rand::random_range(250..=1000_u32);
        retry_after.unwrap_or_default().saturating_add(jittered)
    }

    /// Resets the delay after a success.
    pub(crate) fn reset(&mut self) {
        self.next = self.initial;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn delays_grow_to_their_limit_with_jitter() {
        let mut backoff = Backoff::new(SECOND, SECOND * 8);
        for span in [1, 2, 4, 8, 8] {
            let span = SECOND * span;
            assert!((span / 4..=span).contains(&backoff.next_delay(None)));
        }
        let rests: BTreeSet<_> = (0..100).map(|_| backoff.next_delay(None)).collect();
        assert!(rests.len() > 50);
        backoff.reset();
        assert!(backoff.next_delay(None) <= SECOND);
        assert!(backoff.next_delay(Some(SECOND * 60)) > SECOND * 60);
    }
}
