//! Rates from the per-second statistics of a run.

use crate::{
    measure::Count,
    run::{Finding, SecondStats, Stage},
};

/// Share of the fleet up to which the connect rate counts. The time of the last devices depends on
/// their backoff.
const BULK_SHARE: f64 = 0.95;

/// Returns the seconds of a stage.
pub(super) fn stage(timeline: &[SecondStats], stage: Stage) -> &[SecondStats] {
    let mut stages = timeline.chunk_by(|second, next| second.stage == next.stage);
    stages
        .find(|timeline| timeline.iter().all(|second| second.stage == stage))
        .unwrap_or_default()
}

/// Returns the seconds with the indexes `first..=last`, as far as they exist.
pub(super) fn window(timeline: &[SecondStats], first: u32, last: u32) -> &[SecondStats] {
    let end = timeline.len().min(last as usize + 1);
    timeline.get(first as usize..end).unwrap_or_default()
}

/// Returns the increase of a counter per second, from the first to the last of `timeline`.
pub(super) fn rate(timeline: &[SecondStats], count: Count) -> f64 {
    let [first, .., last] = timeline else {
        return 0.0;
    };
    let elapsed = last.elapsed_seconds - first.elapsed_seconds;
    (last.count(count) - first.count(count)) as f64 / elapsed.max(1.0)
}

/// Returns the rate at which a fleet connected. It starts at the first connect, because the round
/// trips of a slow device are latency and do not limit throughput.
pub(super) fn connect_rate(timeline: &[SecondStats], devices: u32) -> f64 {
    let connects = |second: &SecondStats| second.count(Count::Connects) as f64;
    let first = timeline.partition_point(|second| connects(second) < 1.0);
    let end = timeline.partition_point(|second| {
        connects(second) < f64::from(devices) * BULK_SHARE && second.stage != Stage::Finishing
    });

    match timeline.get(first..end) {
        Some(bulk @ [_, _, ..]) => rate(bulk, Count::Connects),
        // The fleet connected too quickly for two samples.
        _ => timeline
            .get(end)
            .map_or(0.0, |second| connects(second) / second.elapsed_seconds),
    }
}

/// Checks that a rate reaches `min_percent` of a reference rate.
pub(super) fn goal(title: &str, rate: f64, min_percent: f64, baseline_rate: f64) -> Finding {
    Finding::with_target(
        title,
        format!("{min_percent} % of {baseline_rate:.0}/s"),
        format!("{:.0} %, {rate:.0}/s", rate / baseline_rate * 100.0),
        baseline_rate > 0.0 && rate >= baseline_rate * min_percent / 100.0,
    )
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::overload) fn seconds(count: Count, totals: &[u64]) -> Vec<SecondStats> {
        let second = |(elapsed, total): (u32, &u64)| SecondStats {
            elapsed_seconds: elapsed.into(),
            stage: Stage::Connecting,
            phase: None,
            counts: [(count, *total)].into(),
            latencies: [].into(),
            server: None,
        };
        (1..).zip(totals).map(second).collect()
    }

    #[test]
    fn a_stall_misses_the_connect_goal_and_a_late_start_does_not() {
        let is_met = |totals: &[u64]| {
            let rate = connect_rate(&seconds(Count::Connects, totals), 400);
            goal("connects", rate, 80.0, 100.0).has_passed.unwrap()
        };
        assert!(is_met(&[0, 0, 0, 50, 150, 250, 350, 400, 400]));
        assert!(is_met(&[0, 400]));
        assert!(!is_met(&[100, 200, 200, 200, 200]));
        assert!(!is_met(&[0, 0]));
    }
}
