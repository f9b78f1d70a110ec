//! The scenarios `slow-devices` and `connects`.

use std::time::Duration;

use anyhow::Result;

use super::{
    bench::{Bench, all_devices_finding},
    rates,
};
use crate::{
    measure::Count,
    run::{Finding, Stage},
    shape::{Connection, Shape, Span},
};

const DELAYED_PERCENT: f64 = 80.0;
const FACTOR_MAX: f64 = 5.0;
/// Multiples of the capacity, each with the percentage of the capacity that must still succeed.
const OVERLOAD_GOALS: [(f64, f64); 2] = [(2.0, 70.0), (FACTOR_MAX, 50.0)];
/// Fits into one node with default limits.
const PROBE_DEVICES: u32 = 15_000;
const PROBE_CONCURRENCY: u32 = 256;
/// Beyond any capacity, so that only the concurrency limits the probe.
const PROBE_RATE: f64 = 100_000.0;

/// Returns a closed-loop variant of a shape, which keeps the nodes busy without overloading them.
fn probe_shape(shape: &Shape) -> Shape {
    Shape {
        devices: PROBE_DEVICES,
        connect_rate: PROBE_RATE,
        connecting_max: Some(PROBE_CONCURRENCY),
        connection: Connection::default(),
        ..shape.clone()
    }
}

/// Connects the same fleet without and with its delay. Devices arrive at the nodes' capacity.
pub(super) async fn slow_devices(bench: &mut Bench<'_>) -> Result<()> {
    let mut shape = bench.args.shape("slow-devices")?;
    let capacity = bench
        .measure_capacity(&probe_shape(&shape), shape.connect_rate)
        .await?;
    shape.connect_rate = capacity.rate;

    let mut baseline_rate = None;
    for delay in [Span::default(), shape.connection.delay] {
        shape.connection.delay = delay;
        let (report, timeline) = bench
            .run_throttled(&shape, capacity.cores, Stage::Connecting, Duration::MAX)
            .await?;

        let elapsed = rates::stage(&timeline, Stage::Connecting)
            .last()
            .map_or(0.0, |second| second.elapsed_seconds);
        let title = format!("devices connected, delay {delay}");
        bench.findings.push(all_devices_finding(
            &title,
            report.connected,
            shape.devices,
            elapsed,
        ));

        let rate = rates::connect_rate(&timeline, shape.devices);
        let title = format!("connect rate, delay {delay}");
        bench.findings.push(match baseline_rate.replace(rate) {
            None => Finding::informational(title, format!("{rate:.0}/s")),
            Some(baseline_rate) => rates::goal(&title, rate, DELAYED_PERCENT, baseline_rate),
        });
        bench.record(report);
    }
    Ok(())
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a number of devices"
)]
pub(super) async fn above_capacity(bench: &mut Bench<'_>) -> Result<()> {
    let mut shape = bench.args.shape("connect-flood")?;
    let capacity = bench
        .measure_capacity(&probe_shape(&shape), shape.connect_rate / FACTOR_MAX)
        .await?;
    let duration_secs = bench.args.seconds;

    for (factor, percent) in OVERLOAD_GOALS {
        shape.connect_rate = capacity.rate * factor;
        shape.devices = (shape.connect_rate * f64::from(duration_secs)).ceil() as u32;
        let (report, timeline) = bench
            .run_throttled(
                &shape,
                capacity.cores,
                Stage::Connecting,
                shape.ramp().duration(),
            )
            .await?;

        // Even a node that collapses serves clients until its queues have filled.
        let steady_window = rates::window(
            rates::stage(&timeline, Stage::Connecting),
            duration_secs / 2 - 1,
            duration_secs,
        );
        let title = format!("connects at {factor} times the capacity");
        bench.findings.push(rates::goal(
            &title,
            rates::rate(steady_window, Count::Connects),
            percent,
            capacity.rate,
        ));
        bench.record(report);
    }
    Ok(())
}
