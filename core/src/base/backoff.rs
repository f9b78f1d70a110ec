//! Exponential backoff with jitter.

use std::time::Duration;

/// Exponential backoff: the delay starts at `first` and doubles up to `max`. Jitter keeps clients
/// that failed together from retrying together.
///
/// # Invariants
/// * A delay never exceeds `max`. Without jitter, it is at least the smaller of `first` and `max`.
/// * The same attempt and random value give the same delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    /// Delay after the first failure.
    pub first: Duration,
    /// Longest delay.
    pub max: Duration,
    pub jitter: Jitter,
}

/// The randomized part of a delay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Jitter {
    None,
    /// The upper half, so a retry is never immediate.
    #[default]
    Half,
    /// The whole delay, which spreads retries best.
    Full,
}

impl Backoff {
    /// Returns the delay after `attempt` earlier failures (0 for the first). `random` is a random
    /// value.
    pub fn delay(&self, attempt: u32, random: u64) -> Duration {
        let factor = 1_u32.checked_shl(attempt).unwrap_or(u32::MAX);
        let delay = self.first.saturating_mul(factor).min(self.max);
        match self.jitter {
            Jitter::None => delay,
            Jitter::Half => delay / 2 + scale_duration(delay / 2, random),
            Jitter::Full => scale_duration(delay, random),
        }
    }
}

/// Scales `duration` by `random / 2^64`.
fn scale_duration(duration: Duration, random: u64) -> Duration {
    let nanos = (duration.as_nanos() >> 32).saturating_mul(u128::from(random >> 32))
        + (((duration.as_nanos() & 0xffff_ffff) * u128::from(random >> 32)) >> 32);
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX)).min(duration)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn backoff(jitter: Jitter) -> Backoff {
        Backoff {
            first: Duration::from_millis(100),
            max: Duration::from_secs(10),
            jitter,
        }
    }

    #[test]
    fn delays_double_up_to_the_longest() {
        let delays: Vec<_> = (0..9)
            .map(|n| backoff(Jitter::None).delay(n, 7).as_millis())
            .collect();
        assert_eq!(
            delays,
            [100, 200, 400, 800, 1_600, 3_200, 6_400, 10_000, 10_000]
        );
        for attempt in [31, 32, 33, u32::MAX] {
            assert_eq!(
                backoff(Jitter::None).delay(attempt, 0),
                Duration::from_secs(10)
            );
        }
    }

    #[test]
    fn jitter_covers_its_whole_range() {
        assert_eq!(backoff(Jitter::Full).delay(1, 0), Duration::ZERO);
        assert_eq!(
            backoff(Jitter::Half).delay(1, 0),
            Duration::from_millis(100)
        );
        for jitter in [Jitter::Half, Jitter::Full] {
            let max_delay = backoff(jitter).delay(1, u64::MAX);
            assert!(
                max_delay > Duration::from_millis(199) && max_delay <= Duration::from_millis(200)
            );
        }
        assert_eq!(
            backoff(Jitter::Full).delay(1, u64::MAX / 2 + 1),
            Duration::from_millis(100)
        );
    }

    proptest! {
        #[test]
        fn a_delay_stays_within_its_bounds(
            first in 0_u64..u64::MAX,
            max in 0_u64..u64::MAX,
            attempt in any::<u32>(),
            draw in any::<u64>(),
        ) {
            let (first, max) = (Duration::from_nanos(first), Duration::from_millis(max));
            for jitter in [Jitter::None, Jitter::Half, Jitter::Full] {
                let backoff = Backoff { first, max, jitter };
                prop_assert!(backoff.delay(attempt, draw) <= max);
                if jitter == Jitter::Half {
                    prop_assert!(backoff.delay(attempt, draw) >= first.min(max) / 2);
                }
            }
        }
    }
}
