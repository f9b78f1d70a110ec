//! `umbel-loadtest overload`: checks that slow devices, overload and an outage cause no collapse.
//!
//! Goals are relative to a capacity that the same command measures, so they apply on any machine.

mod bench;
mod connects;
mod rates;
mod restart;
mod shadows;
mod throttle;

use std::{fs, path::PathBuf, process::ExitCode};

use anyhow::{Context as _, Result};
use clap::{Args, ValueEnum, value_parser};
use serde::Serialize;

use self::bench::Bench;
use crate::{
    run::{Finding, findings, name},
    shape::{Shape, Span},
};

#[derive(Clone, Copy, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum Scenario {
    /// Connect devices that answer after a second, over mutual TLS.
    SlowDevices,
    /// Offer 2 and 5 times the connect capacity.
    Connects,
    /// Offer 3 times the capacity for shadow updates.
    Shadows,
    /// Kill and restart all nodes under a fleet, then change its desired state.
    Restart,
}

/// `umbel-loadtest overload`
#[derive(Args)]
pub(crate) struct OverloadArgs {
    /// Scenarios to run. Default: all.
    scenarios: Vec<Scenario>,
    /// Number of devices. Default: that of the scenario's shape. `connects` derives it from the rate.
    #[arg(long, value_parser = value_parser!(u32).range(1..))]
    devices: Option<u32>,
    /// Number of nodes. Default: 3 for `restart`, otherwise one standalone node.
    #[arg(long, value_parser = value_parser!(u8).range(1..=9))]
    nodes: Option<u8>,
    /// Number of shards of a cluster.
    #[arg(long, default_value_t = 64)]
    shards: u16,
    /// Connects or updates per second that the generator can offer. The nodes are slowed until this
    /// rate is enough. Default: the rate of the scenario's shape.
    #[arg(long, value_parser = value_parser!(u32).range(1..))]
    rate_max: Option<u32>,
    /// Seconds of overload in `connects` and `shadows`. A capacity measurement takes half as long.
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u32).range(4..=600))]
    seconds: u32,
    /// Delay of everything that a device sends. Default: that of the scenario's shape.
    #[arg(long)]
    delay: Option<Span>,
    /// Use mutual TLS also in `connects` and `shadows`.
    #[arg(long)]
    tls: bool,
    /// Longest wait for the fleet to connect (beyond its ramp), to reconnect, or to follow a change.
    #[arg(long, default_value = "2m")]
    timeout: Span,
    /// Pause of `restart` before the kill and at the end, in which you can use your own client.
    #[arg(long, default_value = "0s")]
    hold: Span,
    /// Longest time for which the load generator may be behind in a valid run (default: 2s, and 10s
    /// for `restart`).
    #[arg(long)]
    lag_max: Option<Span>,
    /// Path of the umbel binary. Default: next to this program.
    #[arg(long)]
    umbel: Option<PathBuf>,
    /// Empty directory that keeps the credentials, and the data and logs of each run. Default: a
    /// temporary directory.
    #[arg(long)]
    folder: Option<PathBuf>,
    /// Write the goals and the report of each run to this file as JSON.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

impl OverloadArgs {
    /// Loads a built-in shape and applies the options.
    fn shape(&self, name: &str) -> Result<Shape> {
        let mut shape = Shape::find(name)?;
        shape.devices = self.devices.unwrap_or(shape.devices);
        shape.connect_rate = self.rate_max.map_or(shape.connect_rate, f64::from);
        shape.connection.delay = self.delay.unwrap_or(shape.connection.delay);
        shape.lag_max = self.lag_max.unwrap_or(shape.lag_max);
        shape.tls.required |= self.tls;
        shape.check()?;
        Ok(shape)
    }
}

pub(crate) async fn run(args: OverloadArgs) -> Result<ExitCode> {
    let scenarios = if args.scenarios.is_empty() {
        Scenario::value_variants()
    } else {
        &args.scenarios
    };
    let mut bench = Bench::new(&args)?;

    for scenario in scenarios {
        let first_finding_index = bench.findings.len();
        let result = match scenario {
            Scenario::SlowDevices => connects::slow_devices(&mut bench).await,
            Scenario::Connects => connects::above_capacity(&mut bench).await,
            Scenario::Shadows => shadows::burst(&mut bench).await,
            Scenario::Restart => restart::restart(&mut bench).await,
        };
        if let Err(error) = result {
            bench.findings.push(Finding::with_target(
                name(scenario),
                "completes",
                format!("{error:#}"),
                false,
            ));
        }

        let table = findings::text(bench.findings.split_at(first_finding_index).1);
        println!("\n{}\n{table}", name(scenario));
    }

    if let Some(path) = &args.json {
        let json = serde_json::json!({ "findings": bench.findings, "runs": bench.reports });
        fs::write(path, format!("{json:#}")).with_context(|| path.display().to_string())?;
    }

    let has_failed = bench
        .findings
        .iter()
        .any(|finding| finding.has_passed == Some(false));
    Ok(ExitCode::from(u8::from(has_failed)))
}
