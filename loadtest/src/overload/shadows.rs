//! The scenario `shadows`: a light load of updates, with a burst above the capacity.

use std::time::Duration;

use anyhow::{Context as _, Result};

use super::{bench::Bench, rates};
use crate::{
    measure::{Count, Latency},
    run::{Finding, SecondStats, Stage},
    shape::{Burst, Connection, ShadowUpdates, Shape, Span},
};

/// Total load during and outside the burst, as multiples of the capacity.
const BURST_FACTOR: f64 = 3.0;
const BASE_FACTOR: f64 = 0.2;
const ACCEPTED_PERCENT: f64 = 70.0;
/// Length of the base load before the burst, of the recovery, and of the check that follows it.
const STEP_SECONDS: u32 = 5;
/// Normal service accepts this share of the base load, whose rate varies from second to second.
const NORMAL_SHARE: f64 = 0.8;
/// A latency that is always normal, because the throttle's pauses can cause it.
const NORMAL_MS: f64 = 500.0;
const CONNECTING_MAX: u32 = 256;

pub(super) async fn burst(bench: &mut Bench<'_>) -> Result<()> {
    let built_in_shape = Shape::find("shadow-burst")?;
    let interval = built_in_shape
        .burst
        .context("shadow-burst has no [burst]")?
        .every;
    let built_in_rate = f64::from(built_in_shape.devices) / interval.duration().as_secs_f64();
    let rate_max = bench.args.rate_max.map_or(built_in_rate, f64::from);

    let mut shape = bench.args.shape("shadow-burst")?;
    shape.connecting_max = Some(CONNECTING_MAX);
    let capacity = bench
        .measure_capacity(&probe_shape(&shape), rate_max / BURST_FACTOR)
        .await?;

    let burst_secs = bench.args.seconds;
    let round_duration = Duration::from_secs(shape.devices.into()).div_f64(capacity.rate);
    shape.shadow.get_or_insert_default().every =
        Span::from_duration(round_duration.div_f64(BASE_FACTOR));
    shape.burst = Some(Burst {
        after: Span::seconds(STEP_SECONDS.into()),
        duration: Span::seconds(burst_secs.into()),
        every: Span::from_duration(round_duration.div_f64(BURST_FACTOR - BASE_FACTOR)),
    });

    let burst_end_secs = STEP_SECONDS + burst_secs;
    let timeout = Duration::from_secs((burst_end_secs + 2 * STEP_SECONDS).into());
    let (report, timeline) = bench
        .run_throttled(&shape, capacity.cores, Stage::Measuring, timeout)
        .await?;

    // The second with index n ends between n and n + 1 seconds into the measurement.
    let timeline = rates::stage(&timeline, Stage::Measuring);
    let before_burst = rates::window(timeline, 1, STEP_SECONDS - 1);
    let steady_window = rates::window(
        timeline,
        burst_end_secs - burst_secs / 2 - 1,
        burst_end_secs - 1,
    );
    let after_burst = rates::window(timeline, burst_end_secs + STEP_SECONDS, u32::MAX);
    let lost = report.count(Count::ConnectionsLost);

    bench.findings.extend([
        Finding::with_target("disconnects", "0", lost.to_string(), lost == 0),
        rates::goal(
            "updates accepted in the burst",
            rates::rate(steady_window, Count::UpdatesAccepted),
            ACCEPTED_PERCENT,
            capacity.rate,
        ),
        Finding::informational(
            "load in the burst",
            format!(
                "{:.0}/s scheduled, {:.0}/s sent, {:.0}/s rejected",
                capacity.rate * BURST_FACTOR,
                rates::rate(steady_window, Count::Sent),
                rates::rate(steady_window, Count::UpdatesRejected)
            ),
        ),
        recovery_finding(before_burst, after_burst, capacity.rate * BASE_FACTOR),
    ]);
    bench.record(report);
    Ok(())
}

/// Returns a shape in which each device sends its next update when the last one is answered. It has
/// the whole fleet, because updates of a few devices hit caches and cost much less.
fn probe_shape(shape: &Shape) -> Shape {
    Shape {
        drain: Span::default(),
        connection: Connection::default(),
        shadow: Some(ShadowUpdates {
            every: Span::from_duration(Duration::from_millis(1)),
            ..ShadowUpdates::default()
        }),
        burst: None,
        ..shape.clone()
    }
}

/// Checks that the base load is served as it was before the burst.
fn recovery_finding(before: &[SecondStats], after: &[SecondStats], base_rate: f64) -> Finding {
    let latency_max = (2.0 * worst_p99_ms(before)).max(NORMAL_MS);
    let rate_min = base_rate * NORMAL_SHARE;
    let latency = worst_p99_ms(after);
    let accepted_rate = rates::rate(after, Count::UpdatesAccepted);
    let rejected_rate = rates::rate(after, Count::UpdatesRejected);
    Finding::with_target(
        format!("normal {STEP_SECONDS} s after the burst"),
        format!("{rate_min:.0}/s, p99 {latency_max:.0} ms, 0 rejected"),
        format!("{accepted_rate:.0}/s, p99 {latency:.0} ms, {rejected_rate:.1}/s rejected"),
        accepted_rate >= rate_min && latency <= latency_max && rejected_rate <= 0.0,
    )
}

/// Ignores the first entry, whose latencies precede the window.
fn worst_p99_ms(timeline: &[SecondStats]) -> f64 {
    let latencies = timeline
        .iter()
        .skip(1)
        .filter_map(|second| second.latencies.get(&Latency::Update));
    latencies.map(|latency| latency.p99_ms).fold(0.0, f64::max)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::overload::rates::tests::seconds;

    #[test]
    fn silence_rejections_and_a_backlog_are_not_normal() {
        let normal = seconds(Count::UpdatesAccepted, &[100, 200]);
        assert_eq!(
            recovery_finding(&normal, &normal, 100.0).has_passed,
            Some(true)
        );

        let silent = seconds(Count::UpdatesAccepted, &[100, 100]);
        let mut rejecting = normal.clone();
        rejecting[1].counts.insert(Count::UpdatesRejected, 1);
        let mut slow = normal.clone();
        slow[1].latencies.entry(Latency::Update).or_default().p99_ms = 6000.0;
        for after in [silent, rejecting, slow] {
            assert_eq!(
                recovery_finding(&normal, &after, 100.0).has_passed,
                Some(false)
            );
        }
    }
}
