//! Cluster time for expiry. One node records when a message or session expires, and another
//! evaluates it.
//!
//! It is the median of all wall clocks, so one wrong or stepped clock has no effect. Each node
//! computes it and extrapolates with its monotonic clock. Small errors are slewed, so time does not
//! go backward. An error above the skew tolerance is stepped, because a newly started node would
//! not know about an ongoing slew.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use umbel_core::{ids::NodeId, time::Timestamp};

use crate::clock::BootInstant;

/// All values are in nanoseconds, because rounding could move time backward.
const SECOND: i64 = 1_000_000_000;
/// Errors of at least this size are stepped instead of slewed.
const STEP_THRESHOLD: i64 = SECOND;
/// Maximum correction per [`SLEW_PERIOD`]. Small enough that time keeps advancing.
const SLEW_MAX: i64 = SECOND / 10;
const SLEW_PERIOD: Duration = Duration::from_secs(2);
/// Samples kept per peer. Their median is used.
const SAMPLES_MAX: usize = 5;
/// Number of clocks that suffices for any cluster size.
const SUFFICIENT_CLOCKS: usize = 5;

/// The cluster time. Unknown on a single node, and until enough peers have been sampled.
#[derive(Debug, Default)]
pub struct SharedTime {
    mapping: ArcSwapOption<TimeMapping>,
    /// Each peer's clock, extrapolated back to this machine's boot. Samples of disconnected peers
    /// stay valid.
    peer_samples: Mutex<BTreeMap<NodeId, VecDeque<i64>>>,
}

/// Maps the monotonic clock to cluster time, starting at `base_instant`.
#[derive(Clone, Copy, Debug)]
struct TimeMapping {
    base_instant: BootInstant,
    base_nanos: i64,
    slew_nanos: i64,
}

impl TimeMapping {
    fn at(self, now: BootInstant) -> i64 {
        let elapsed = now.since(self.base_instant);
        let slewed_nanos = nanos(elapsed.min(SLEW_PERIOD)) * self.slew_nanos / nanos(SLEW_PERIOD);
        self.base_nanos + nanos(elapsed) + slewed_nanos
    }
}

impl SharedTime {
    /// The current cluster time, if known.
    pub fn now(&self) -> Option<Timestamp> {
        self.at(BootInstant::now())
    }

    fn at(&self, now: BootInstant) -> Option<Timestamp> {
        let mapping = self.mapping.load();
        let millis = mapping.as_ref()?.at(now) / (SECOND / 1_000);
        Some(Timestamp::from_millis(u64::try_from(millis).unwrap_or(0)))
    }

    /// Records a sample of a peer's clock.
    pub(crate) fn add_sample(&self, node: NodeId, peer_time: Timestamp, sampled_at: BootInstant) {
        let mut peer_samples = self.peer_samples.lock();
        let samples = peer_samples.entry(node).or_default();
        samples.truncate(SAMPLES_MAX - 1);
        samples.push_front(wall_nanos_at_boot(peer_time, sampled_at));
    }

    /// Recomputes the time from the clocks of `members`, including this node.
    pub(crate) fn adjust(&self, members: &[NodeId], local_time: Timestamp, now: BootInstant) {
        let clocks = {
            let mut peer_clocks = self.peer_samples.lock();
            peer_clocks.retain(|node, _| members.contains(node));
            let peer_clocks = peer_clocks.values().filter_map(median);
            let mut clocks: Vec<i64> = peer_clocks.collect();
            clocks.push(wall_nanos_at_boot(local_time, now));
            clocks
        };

        let current_nanos = self.mapping.load().as_ref().map(|mapping| mapping.at(now));
        // Wait for enough clocks. A node owns no shard until most peers respond anyway.
        let clocks_min = (members.len() / 2 + 1).clamp(2, SUFFICIENT_CLOCKS);
        if current_nanos.is_none() && clocks.len() < clocks_min {
            return;
        }

        let Some(target_nanos) = median(&clocks) else {
            return;
        };
        let target_nanos = target_nanos + nanos_since_boot(now);
        let (base_nanos, slew_nanos) = match current_nanos {
            Some(current_nanos) if (target_nanos - current_nanos).abs() < STEP_THRESHOLD => (
                current_nanos,
                (target_nanos - current_nanos).clamp(-SLEW_MAX, SLEW_MAX),
            ),
            Some(current_nanos) => {
                let jump_ms = (target_nanos - current_nanos) / (SECOND / 1_000);
                tracing::warn!(
                    by_ms = jump_ms,
                    "most clocks in the cluster jumped: expiry times shift by the same amount"
                );
                (target_nanos, 0)
            },
            None => (target_nanos, 0),
        };

        let base_instant = now;
        self.mapping.store(Some(
            TimeMapping {
                base_instant,
                base_nanos,
                slew_nanos,
            }
            .into(),
        ));
    }
}

/// Extrapolates a clock back to this machine's boot. Negative if that is before 1970.
fn wall_nanos_at_boot(wall_time: Timestamp, now: BootInstant) -> i64 {
    let since_1970 = wall_time.since(Timestamp::default());
    nanos(since_1970) - nanos_since_boot(now)
}

fn nanos_since_boot(now: BootInstant) -> i64 {
    nanos(now.since(BootInstant::default()))
}

/// Saturates at 146 years, so that sums do not overflow.
fn nanos(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).map_or(i64::MAX / 2, |nanos| nanos.min(i64::MAX / 2))
}

/// For an even count the later clock wins, because most wrong clocks stopped during a power loss.
fn median<'a>(clocks: impl IntoIterator<Item = &'a i64>) -> Option<i64> {
    let mut sorted: Vec<i64> = clocks.into_iter().copied().collect();
    sorted.sort_unstable();
    sorted.get(sorted.len() / 2).copied()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NOW: i64 = 1_790_000_000_000;
    const HOUR: i64 = 3_600_000;

    /// A cluster whose clocks a test sets, each node with a steady clock of its own.
    struct Nodes {
        shared: Vec<SharedTime>,
        /// Offset of each clock from the true time.
        ahead: Vec<i64>,
        seconds: u64,
    }

    impl Nodes {
        fn new(ahead: &[i64]) -> Self {
            Self {
                shared: ahead.iter().map(|_| SharedTime::default()).collect(),
                ahead: ahead.to_vec(),
                seconds: 0,
            }
        }

        fn moment(&self, node: usize) -> BootInstant {
            let up = Duration::from_secs(1_000 * (node as u64 + 1) + self.seconds);
            BootInstant::default().plus(up)
        }

        fn wall(&self, node: usize) -> Timestamp {
            let now = NOW + self.ahead[node] + i64::try_from(self.seconds).unwrap() * 1_000;
            Timestamp::from_millis(u64::try_from(now).unwrap())
        }

        /// Runs sampling rounds among the nodes in `reachable`.
        fn sample(&mut self, reachable: &[usize], rounds: usize) {
            let ids: Vec<NodeId> = (0..self.ahead.len() as u64).map(NodeId).collect();
            for _ in 0..rounds {
                self.seconds += 2;
                for node in reachable {
                    let (shared, now) = (&self.shared[*node], self.moment(*node));
                    for other in reachable.iter().filter(|other| *other != node) {
                        shared.add_sample(ids[*other], self.wall(*other), now);
                    }
                    shared.adjust(&ids, self.wall(*node), now);
                }
            }
        }

        /// Offset of each node's shared time from the true time.
        fn offsets(&self) -> Vec<Option<i64>> {
            let true_time = NOW + i64::try_from(self.seconds).unwrap() * 1_000;
            let clocks = self.shared.iter().enumerate();
            clocks
                .map(|(node, shared)| {
                    let now = shared.at(self.moment(node))?;
                    Some(i64::try_from(now.millis()).unwrap() - true_time)
                })
                .collect()
        }
    }

    #[test]
    fn all_nodes_follow_the_median_despite_steps_and_outages() {
        let mut nodes = Nodes::new(&[0, HOUR, 0]);
        nodes.sample(&[1], 3);
        assert_eq!(nodes.offsets(), [None; 3], "no peer has responded yet");
        nodes.sample(&[0, 1, 2], 1);
        assert_eq!(nodes.offsets(), [Some(0); 3]);
        nodes.ahead[1] = -HOUR;
        nodes.sample(&[0, 1, 2], 4);
        assert_eq!(nodes.offsets(), [Some(0); 3], "one clock was set");
        nodes.sample(&[0, 1], 4);
        assert_eq!(nodes.offsets()[..2], [Some(0); 2], "one node is away");
        nodes.shared[0] = SharedTime::default();
        nodes.sample(&[0, 2], 1);
        assert_eq!(nodes.offsets()[0], Some(0), "one was started again");
        nodes.ahead = vec![HOUR; 3];
        nodes.sample(&[0, 1, 2], 4);
        assert_eq!(nodes.offsets(), [Some(HOUR); 3], "all were set");
    }

    #[test]
    fn of_two_clocks_the_later_one_counts() {
        let mut nodes = Nodes::new(&[0, -HOUR]);
        nodes.sample(&[0, 1], 2);
        assert_eq!(nodes.offsets(), [Some(0); 2]);
    }

    proptest! {
        /// Clocks within one second of each other may jitter or be stepped at any time.
        #[test]
        fn time_never_goes_back_for_a_small_difference(ahead in proptest::collection::vec(-400_i64..400, 1..50)) {
            let (shared, ids) = (SharedTime::default(), [NodeId(1), NodeId(2)]);
            let mut last = None;
            for (round, ahead) in ahead.into_iter().enumerate() {
                let begins = u64::try_from(round).unwrap() * 2_000;
                let clock = |ahead: i64| {
                    let at = NOW + i64::try_from(begins).unwrap() + ahead;
                    Timestamp::from_millis(u64::try_from(at).unwrap())
                };
                let now = BootInstant::default().plus(Duration::from_millis(begins));
                shared.add_sample(NodeId(2), clock(ahead), now);
                shared.adjust(&ids, clock(-ahead), now);
                for micros in (0..=2_000_000).step_by(777) {
                    let reading = shared.at(now.plus(Duration::from_micros(micros)));
                    prop_assert!(reading >= last, "{reading:?} after {last:?}");
                    last = reading;
                }
            }
        }
    }
}
