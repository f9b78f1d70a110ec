//! Plans how many clients each gateway disconnects, so that all gateways get an equal share.

use std::{collections::BTreeMap, num::NonZeroU32, time::Duration};

use crate::ids::NodeId;

/// Maximum length of a step. The next step starts from new counts.
const STEP_SECONDS_MAX: u64 = 5;
/// A gateway may differ from the mean by this fraction (5 %), or by one connection.
const TOLERANCE_DIVISOR: u64 = 20;

/// The number of client connections on each gateway.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnectionCounts(pub BTreeMap<NodeId, u64>);

/// One bounded step toward equal shares.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RebalanceStep {
    /// The number of clients that each gateway disconnects.
    pub disconnects: BTreeMap<NodeId, u64>,
    /// The time over which the disconnects are spread.
    pub duration: Duration,
    /// The gateways to which clients are redirected.
    pub receivers: Vec<NodeId>,
}

impl ConnectionCounts {
    /// Returns how many connections must move. Zero if all gateways are within the tolerance.
    pub fn surplus(&self) -> u64 {
        let fair_share = self.fair_share();
        let tolerance = (fair_share / TOLERANCE_DIVISOR).max(1);
        if self
            .0
            .values()
            .all(|count| count.abs_diff(fair_share) <= tolerance)
        {
            return 0;
        }

        self.0
            .values()
            .map(|count| count.saturating_sub(fair_share))
            .sum()
    }

    /// Plans a step that disconnects at most `rate_per_second` clients per second in the whole cluster.
    pub fn step(&self, rate_per_second: NonZeroU32) -> RebalanceStep {
        let fair_share = self.fair_share();
        let mut surplus = self.surplus();
        let mut disconnects_left = surplus.min(u64::from(rate_per_second.get()) * STEP_SECONDS_MAX);
        let mut step = RebalanceStep {
            duration: Duration::from_secs(disconnects_left) / rate_per_second.get(),
            ..RebalanceStep::default()
        };

        let deficit = |count: &u64| fair_share.saturating_sub(*count);
        let deficit_max = self.0.values().map(deficit).max().unwrap_or_default();

        for (node, count) in &self.0 {
            let excess = count.saturating_sub(fair_share);
            if excess > 0 && disconnects_left > 0 {
                let disconnects = (disconnects_left * excess).div_ceil(surplus);
                step.disconnects.insert(*node, disconnects);
                disconnects_left -= disconnects;
                surplus -= excess;
            } else if deficit(count) * 2 > deficit_max {
                // Redirects are spread evenly, and would overfill a gateway that lacks only a few.
                step.receivers.push(*node);
            }
        }
        step
    }

    /// The mean, rounded up.
    fn fair_share(&self) -> u64 {
        let total: u64 = self.0.values().sum();
        total.div_ceil(self.0.len().max(1) as u64)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn counts(counts: &[u64]) -> ConnectionCounts {
        ConnectionCounts((1..).map(NodeId).zip(counts.iter().copied()).collect())
    }

    #[test]
    fn an_empty_gateway_receives_from_the_others_in_proportion_to_their_excess() {
        let counts = counts(&[5_000, 4_000, 2_900, 100]);
        assert_eq!(counts.surplus(), 3_000);
        let expected = RebalanceStep {
            disconnects: [(NodeId(1), 400), (NodeId(2), 200)].into(),
            duration: Duration::from_secs(5),
            receivers: vec![NodeId(4)],
        };
        assert_eq!(counts.step(NonZeroU32::new(120).unwrap()), expected);
    }

    #[test]
    fn small_differences_disconnect_no_client() {
        for balanced in [&[][..], &[7], &[0, 0], &[2, 1, 1], &[1_040, 1_000, 960]] {
            let step = counts(balanced).step(NonZeroU32::MAX);
            assert!(step.disconnects.is_empty(), "{balanced:?}");
        }
    }

    proptest! {
        #[test]
        fn steps_respect_the_rate_and_reach_a_balance(
            start in prop::collection::vec(0..5_000_u64, 1..8),
            rate in 20..2_000_u32,
        ) {
            let mut counts = counts(&start);
            for _ in 0..1_000 {
                let step = counts.step(NonZeroU32::new(rate).unwrap());
                let moved: u64 = step.disconnects.values().sum();
                prop_assert!(Duration::from_secs(moved) / rate <= step.duration);
                for (node, count) in &step.disconnects {
                    *counts.0.get_mut(node).unwrap() -= count;
                }
                for (_, node) in (0..moved).zip(step.receivers.iter().cycle()) {
                    *counts.0.get_mut(node).unwrap() += 1;
                }
            }
            prop_assert_eq!(counts.surplus(), 0);
            prop_assert_eq!(counts.0.values().sum::<u64>(), start.iter().sum::<u64>());
        }
    }
}
