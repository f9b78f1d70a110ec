//! The time that the nodes of a cluster share, for what expires: one node writes down when a message or a session ends, and
//! another judges it.
//!
//! It is the median of the wall clocks of all nodes, so one that is wrong or is set changes nothing. Each node works it out for
//! itself and reads it off its machine's steady clock in between. Small differences are corrected slowly, so that it never goes
//! back for them; where it is off by more than nodes may be apart, it is set at once, for a correction under way is something
//! that a node which starts now would not know of.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use umbel_core::{ids::NodeId, time::Timestamp};

use crate::clock::Moment;

/// In nanoseconds, as everything here: what is rounded off would be time that goes back.
const SECOND: i64 = 1_000_000_000;
/// A difference that is corrected at once.
const STEP: i64 = SECOND;
/// How far a small difference is corrected in [`SLEW_WITHIN`]: so much less that time goes on meanwhile.
const SLEW_MAX: i64 = SECOND / 10;
const SLEW_WITHIN: Duration = Duration::from_secs(2);
/// Answers of a node that count: the median of them.
const ANSWERS: usize = 5;
/// So many clocks say enough, however many nodes there are.
const ENOUGH: usize = 5;

/// See the module. Unknown on a node that is alone, and until enough others told their time.
#[derive(Debug, Default)]
pub struct SharedTime {
    line: ArcSwapOption<Line>,
    /// What the clock of each other node showed when this machine started. Also of those that are away: theirs go on.
    others: Mutex<BTreeMap<NodeId, VecDeque<i64>>>,
}

/// How time goes from a moment on.
#[derive(Clone, Copy, Debug)]
struct Line {
    from: Moment,
    at: i64,
    slew: i64,
}

impl Line {
    fn at(self, now: Moment) -> i64 {
        let since = now.since(self.from);
        let slewed = nanos(since.min(SLEW_WITHIN)) * self.slew / nanos(SLEW_WITHIN);
        self.at + nanos(since) + slewed
    }
}

impl SharedTime {
    /// Now, if it is known.
    pub fn now(&self) -> Option<Timestamp> {
        self.at(Moment::now())
    }

    fn at(&self, now: Moment) -> Option<Timestamp> {
        let line = self.line.load();
        let millis = line.as_ref()?.at(now) / (SECOND / 1_000);
        Some(Timestamp::from_millis(u64::try_from(millis).unwrap_or(0)))
    }

    /// The clock of another node showed this at that moment.
    pub(crate) fn heard(&self, node: NodeId, theirs: Timestamp, at: Moment) {
        let mut others = self.others.lock();
        let answers = others.entry(node).or_default();
        answers.truncate(ANSWERS - 1);
        answers.push_front(at_start(theirs, at));
    }

    /// Follows the clocks of `members`, this node's among them.
    pub(crate) fn follow(&self, members: &[NodeId], ours: Timestamp, now: Moment) {
        let clocks = {
            let mut others = self.others.lock();
            others.retain(|node, _| members.contains(node));
            let others = others.values().filter_map(median);
            let mut clocks: Vec<i64> = others.collect();
            clocks.push(at_start(ours, now));
            clocks
        };
        let before = self.line.load().as_ref().map(|line| line.at(now));
        // A few decide nothing: a node owns no shard before most of the others answer.
        let enough = (members.len() / 2 + 1).clamp(2, ENOUGH);
        if before.is_none() && clocks.len() < enough {
            return;
        }
        let Some(right) = median(&clocks) else { return };
        let right = right + since_start(now);
        let (at, slew) = match before {
            Some(before) if (right - before).abs() < STEP => {
                (before, (right - before).clamp(-SLEW_MAX, SLEW_MAX))
            },
            Some(before) => {
                let by_ms = (right - before) / (SECOND / 1_000);
                tracing::warn!(
                    by_ms,
                    "most clocks in the cluster jumped: expiry times shift by the same amount"
                );
                (right, 0)
            },
            None => (right, 0),
        };
        let from = now;
        self.line.store(Some(Line { from, at, slew }.into()));
    }
}

/// What a clock showed when this machine started; below zero if it is behind 1970 by then.
fn at_start(clock: Timestamp, now: Moment) -> i64 {
    let since_1970 = clock.since(Timestamp::default());
    nanos(since_1970) - since_start(now)
}

fn since_start(now: Moment) -> i64 {
    nanos(now.since(Moment::default()))
}

/// At most the 146 years that fit with others into a sum.
fn nanos(span: Duration) -> i64 {
    i64::try_from(span.as_nanos()).map_or(i64::MAX / 2, |nanos| nanos.min(i64::MAX / 2))
}

/// Of two clocks the later one counts: most that are wrong stood still while their machine had no power.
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
        /// How far each clock is ahead of the truth.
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

        fn moment(&self, node: usize) -> Moment {
            let up = Duration::from_secs(1_000 * (node as u64 + 1) + self.seconds);
            Moment::default().plus(up)
        }

        fn wall(&self, node: usize) -> Timestamp {
            let now = NOW + self.ahead[node] + i64::try_from(self.seconds).unwrap() * 1_000;
            Timestamp::from_millis(u64::try_from(now).unwrap())
        }

        /// Those that are there ask each other, so many times.
        fn ask(&mut self, there: &[usize], rounds: usize) {
            let ids: Vec<NodeId> = (0..self.ahead.len() as u64).map(NodeId).collect();
            for _ in 0..rounds {
                self.seconds += 2;
                for node in there {
                    let (shared, now) = (&self.shared[*node], self.moment(*node));
                    for other in there.iter().filter(|other| *other != node) {
                        shared.heard(ids[*other], self.wall(*other), now);
                    }
                    shared.follow(&ids, self.wall(*node), now);
                }
            }
        }

        /// How far the shared time of each node is ahead of the truth.
        fn told(&self) -> Vec<Option<i64>> {
            let truth = NOW + i64::try_from(self.seconds).unwrap() * 1_000;
            let told = self.shared.iter().enumerate();
            told.map(|(node, shared)| {
                let now = shared.at(self.moment(node))?;
                Some(i64::try_from(now.millis()).unwrap() - truth)
            })
            .collect()
        }
    }

    #[test]
    fn all_nodes_have_the_time_of_most_clocks_whatever_is_set_or_away() {
        let mut nodes = Nodes::new(&[0, HOUR, 0]);
        nodes.ask(&[1], 3);
        assert_eq!(nodes.told(), [None; 3], "nobody answers yet");
        nodes.ask(&[0, 1, 2], 1);
        assert_eq!(nodes.told(), [Some(0); 3]);
        nodes.ahead[1] = -HOUR;
        nodes.ask(&[0, 1, 2], 4);
        assert_eq!(nodes.told(), [Some(0); 3], "one clock was set");
        nodes.ask(&[0, 1], 4);
        assert_eq!(nodes.told()[..2], [Some(0); 2], "one node is away");
        nodes.shared[0] = SharedTime::default();
        nodes.ask(&[0, 2], 1);
        assert_eq!(nodes.told()[0], Some(0), "one was started again");
        nodes.ahead = vec![HOUR; 3];
        nodes.ask(&[0, 1, 2], 4);
        assert_eq!(nodes.told(), [Some(HOUR); 3], "all were set");
    }

    #[test]
    fn of_two_clocks_the_later_one_counts() {
        let mut nodes = Nodes::new(&[0, -HOUR]);
        nodes.ask(&[0, 1], 2);
        assert_eq!(nodes.told(), [Some(0); 2]);
    }

    proptest! {
        /// Clocks that agree within a second may be read wrongly, and set by as little, all the time.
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
                let now = Moment::default().plus(Duration::from_millis(begins));
                shared.heard(NodeId(2), clock(ahead), now);
                shared.follow(&ids, clock(-ahead), now);
                for micros in (0..=2_000_000).step_by(777) {
                    let told = shared.at(now.plus(Duration::from_micros(micros)));
                    prop_assert!(told >= last, "{told:?} after {last:?}");
                    last = told;
                }
            }
        }
    }
}
