//! Adapts the timeouts between nodes to the round-trip time of their network.

use std::time::Duration;

/// No timeout grows beyond this. A shard owner remembers a request ID for ten seconds whatever its
/// own setting is, so a gateway must not retry for longer.
const TIMEOUT_MAX: Duration = Duration::from_secs(8);

/// The factor for every timeout that includes a round trip between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeoutScale {
    round_trip_ms: u32,
}

impl TimeoutScale {
    /// The round-trip time that the unscaled timeouts allow for.
    pub const BASE_MS: u32 = 200;
    /// The longest supported round trip. Timeouts of five seconds or more allow for it unscaled.
    pub const MAX_MS: u32 = 1_000;

    /// Returns `None` above [`Self::MAX_MS`]. A fast network shortens nothing, because timeouts
    /// also cover disks and CPUs.
    pub fn for_round_trip(round_trip: Duration) -> Option<Self> {
        let round_trip_ms = u32::try_from(round_trip.as_millis())
            .ok()?
            .max(Self::BASE_MS);
        (round_trip_ms <= Self::MAX_MS).then_some(Self { round_trip_ms })
    }

    /// Scales a timeout that suits [`Self::BASE_MS`].
    pub fn apply(self, timeout: Duration) -> Duration {
        let scaled = timeout.saturating_mul(self.round_trip_ms) / Self::BASE_MS;
        scaled.min(TIMEOUT_MAX).max(timeout)
    }
}

impl Default for TimeoutScale {
    fn default() -> Self {
        Self {
            round_trip_ms: Self::BASE_MS,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_grow_with_the_round_trip_up_to_a_bound_and_never_shrink() {
        let ms = Duration::from_millis;
        for (round_trip, timeout, expected) in [
            (1, 450, 450),
            (600, 450, 1_350),
            (1_000, 2_000, 8_000),
            (1_000, 30_000, 30_000),
        ] {
            let scale = TimeoutScale::for_round_trip(ms(round_trip)).unwrap();
            assert_eq!(scale.apply(ms(timeout)), ms(expected));
        }
        assert_eq!(TimeoutScale::for_round_trip(ms(1_001)), None);
    }
}
