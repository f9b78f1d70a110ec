//! `umbel-chaos edge-cost`: memory and processor time of a device that reports once a second.
//!
//! The reports come through `umbel-edge send`, whose time is counted too: an application that links the library spends it itself.

use std::{io::Write as _, process::ExitCode, time::Duration};

use anyhow::{Context as _, Result};
use clap::Args;
use tokio::time::{Instant, interval};
use umbel_testbed::{until, usage};

use super::{EdgeFixture, Programs, WAIT_TIMEOUT};
use crate::campaign::folder;

const RESIDENT_BYTES_GOAL: u64 = 10_000_000;
const CORE_SHARE_GOAL: f64 = 0.01;

/// Options of the measurement.
#[derive(Args)]
pub(crate) struct Options {
    #[command(flatten)]
    programs: Programs,
    /// Number of reports to send, one per second.
    #[arg(long, default_value_t = 120)]
    seconds: u64,
    /// Kind of report to send.
    #[arg(long, default_value = "telemetry", value_parser = ["telemetry", "event", "report"])]
    kind: String,
}

pub(crate) async fn run(options: Options) -> Result<ExitCode> {
    let folder = folder(options.programs.folder.as_ref())?;
    let fixture = EdgeFixture::start(&options.programs, &folder, folder.join("device"))?;
    let agent = fixture.spawn(&["run"])?;
    let mut sender = fixture.spawn(&["send", &options.kind])?;
    let mut input = sender.0.stdin.take().context("a pipe")?;
    let id_output = sender.0.stdout.take().context("a pipe")?;
    std::thread::spawn(move || std::io::copy(&mut { id_output }, &mut std::io::sink()));

    let mut send_report = |n: u64| {
        input.write_all(format!("{{\"n\":{n},\"celsius\":21.5,\"volts\":4.9}}\n").as_bytes())
    };
    let wait_delivered = |count| {
        until(WAIT_TIMEOUT, "the reports are delivered", || {
            Ok((fixture.queue_count("delivered")? >= count).then_some(()))
        })
    };
    let cpu_time =
        || -> Result<Duration> { Ok(usage(agent.0.id())?.cpu + usage(sender.0.id())?.cpu) };

    // Exclude the one-time cost of startup and handshakes.
    send_report(0)?;
    wait_delivered(1)?;

    let started_at = Instant::now();
    let cpu_before = cpu_time()?;
    let mut peak_resident_bytes = 0;
    let mut ticks = interval(Duration::from_secs(1));
    ticks.tick().await;
    for n in 1..=options.seconds {
        send_report(n)?;
        ticks.tick().await;
        peak_resident_bytes = peak_resident_bytes.max(usage(agent.0.id())?.resident);
    }

    let cpu_share = cpu_time()?
        .saturating_sub(cpu_before)
        .div_duration_f64(started_at.elapsed());
    wait_delivered(options.seconds + 1)?;

    let goal_label = |is_met| if is_met { "met" } else { "missed" };
    println!(
        "edge-cost: {} reports ({}), all delivered: {} kB resident at most (goal 10 MB: {}), {:.2} % of a core (goal 1 %: {})",
        options.seconds,
        options.kind,
        peak_resident_bytes / 1000,
        goal_label(peak_resident_bytes <= RESIDENT_BYTES_GOAL),
        cpu_share * 100.0,
        goal_label(cpu_share <= CORE_SHARE_GOAL),
    );

    drop((agent, sender, fixture));
    if options.programs.folder.is_none() {
        std::fs::remove_dir_all(&folder)?;
    }
    Ok(ExitCode::SUCCESS)
}
