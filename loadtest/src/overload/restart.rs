//! The scenario `restart`: a realistic fleet recovers from the loss of all nodes without help.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::{
    OverloadArgs,
    bench::{Bench, OPEN_ENDED, RunContext, all_devices_finding},
};
use crate::{
    assignment::Cue,
    cluster::nodes::Nodes,
    measure::Count,
    run::{Finding, SecondStats, Stage},
};

const NODES: u8 = 3;

pub(super) async fn restart(bench: &mut Bench<'_>) -> Result<()> {
    let args = bench.args;
    let mut shape = args.shape("mobile-fleet")?;
    // The change waits for its cue.
    shape.desired.get_or_insert_default().after = OPEN_ENDED;

    let tls = bench.certificates.device_tls();
    println!("server name: {}\nCA: {}", tls.server_name, tls.ca.display());
    if let Some((certificate, key)) = tls.identity {
        println!(
            "certificate: {}\nkey: {}",
            certificate.display(),
            key.display()
        );
    }

    let mut findings = Vec::new();
    let script = async |context: RunContext<'_>| {
        run_phases(context, args, shape.devices, &mut findings).await
    };
    let result = bench.run(&shape, NODES, script).await;
    bench.findings.append(&mut findings);
    let (report, _) = result?;

    let rejected = report.updates_rejected.to_string();
    bench
        .findings
        .push(Finding::informational("updates rejected", rejected));
    bench.record(report);
    Ok(())
}

fn print_addresses(nodes: &Nodes) -> Result<()> {
    for n in 0..nodes.count() {
        println!(
            "node {n}: mqtts {}, http {}",
            nodes.listener(n, "mqtts")?,
            nodes.api(n)?
        );
    }
    Ok(())
}

async fn run_phases(
    context: RunContext<'_>,
    args: &OverloadArgs,
    devices: u32,
    findings: &mut Vec<Finding>,
) -> Result<()> {
    let RunContext {
        mut controller,
        nodes,
        plan,
        monitor,
    } = context;
    let timeout = args.timeout.duration();
    let mut record_finding = |title, count, started_at: Instant| {
        findings.push(all_devices_finding(
            title,
            count,
            devices,
            started_at.elapsed().as_secs_f64(),
        ));
    };
    print_addresses(nodes)?;

    let started_at = Instant::now();
    controller
        .wait_until(Duration::MAX, |second| second.stage == Stage::Measuring)
        .await?;
    record_finding(
        "devices connected",
        controller.latest()?.count(Count::Connected),
        started_at,
    );

    controller.begin_phase("hold").await?;
    controller
        .wait_until(args.hold.duration(), |_| false)
        .await?;

    controller.begin_phase("restart").await?;
    let connects_before = controller.latest()?.count(Count::Connects);
    let started_at = monitor.across_restart(|| nodes.restart(plan)).await?;

    // A worker counts its devices as connected until it notices the kill.
    let count_reconnected = |second: &SecondStats| {
        second
            .count(Count::Connected)
            .min(second.count(Count::Connects) - connects_before)
    };
    controller
        .wait_until(timeout, |second| {
            count_reconnected(second) == u64::from(devices)
        })
        .await?;
    record_finding(
        "devices reconnected",
        count_reconnected(&controller.latest()?),
        started_at,
    );

    controller.begin_phase("change").await?;
    let started_at = Instant::now();
    controller.cue(Cue::Change).await?;
    controller
        .wait_until(timeout, |second| {
            second.count(Count::Followed) == u64::from(devices)
        })
        .await?;
    record_finding(
        "devices followed the change",
        controller.latest()?.count(Count::Followed),
        started_at,
    );

    controller.begin_phase("final hold").await?;
    controller
        .wait_until(args.hold.duration(), |_| false)
        .await?;
    Ok(())
}
