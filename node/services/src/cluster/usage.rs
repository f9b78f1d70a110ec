//! The recent usage samples of this node and of the others. `compose/usage.rs` takes the samples.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use parking_lot::Mutex;
use umbel_core::{cluster::Release, time::Timestamp};
use umbel_http::usage::{ClusterUsage, NodeUsage, Usage, UsageSample};

use super::{Answer, Ask, Operations};

/// One hour.
const SAMPLES_MAX: usize = 720;
const TIMEOUT: Duration = Duration::from_secs(2);

/// A ring buffer of samples, oldest first.
#[derive(Default)]
pub(crate) struct UsageLog(Mutex<VecDeque<(Timestamp, Usage)>>);

impl UsageLog {
    pub(crate) const INTERVAL_MILLIS: u64 = 5_000;

    pub(crate) fn push(&self, at: Timestamp, usage: Usage) {
        let mut samples = self.0.lock();
        // The clock may have been set back.
        samples.retain(|(earlier, _)| *earlier < at);
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back((at, usage));
    }

    pub(super) fn newest(&self, limit: u16) -> Vec<(Timestamp, Usage)> {
        let samples = self.0.lock();
        let older = samples.len().saturating_sub(limit.into());
        samples.iter().skip(older).copied().collect()
    }
}

impl Operations {
    pub(super) async fn usage_of_all(&self, limit: u16) -> ClusterUsage {
        let nodes = &self.0.nodes;
        let mut answers = BTreeMap::from([(nodes.me(), Answer::Usage(self.0.usage.newest(limit)))]);
        if nodes.oldest_release() >= Release::V0_3 {
            answers.extend(self.ask_all(&Ask::Usage { limit }, TIMEOUT).await);
        }
        let missing = nodes
            .peers()
            .into_iter()
            .filter(|peer| !answers.contains_key(&peer.node));
        let missing_nodes = missing.map(|peer| peer.node.0).collect();
        let items = answers.into_iter().filter_map(|(node, answer)| {
            let Answer::Usage(samples) = answer else {
                return None;
            };
            let samples = samples.into_iter().map(|(at, usage)| UsageSample {
                at: at.into(),
                usage,
            });
            Some(NodeUsage {
                node: node.0,
                samples: samples.collect(),
            })
        });
        ClusterUsage {
            interval_seconds: UsageLog::INTERVAL_MILLIS / 1000,
            items: items.collect(),
            missing_nodes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_is_bounded_and_stays_sorted_when_the_clock_goes_back() {
        let log = UsageLog::default();
        let push = |at| log.push(Timestamp::from_millis(at), Usage::default());
        (0..1000).for_each(push);
        assert_eq!(log.newest(u16::MAX).len(), SAMPLES_MAX);
        push(900);
        let times: Vec<_> = log.newest(2).iter().map(|(at, _)| at.millis()).collect();
        assert_eq!(times, [899, 900]);
    }
}
