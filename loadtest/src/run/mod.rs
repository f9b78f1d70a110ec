//! `umbel-loadtest run`: applies a load shape to a running server.
//!
//! This process starts the workers that simulate the devices, coordinates their stages (connecting,
//! measuring, finishing) and aggregates their samples. Each stage has a timeout.

mod args;
mod causes;
mod chart;
pub(crate) mod control;
mod coordinator;
pub(crate) mod findings;
mod html;
mod outputs;
mod phases;
mod report;
mod server;
mod terminal;
mod totals;
mod workers;

use std::{path::Path, process::ExitCode};

use anyhow::Result;

pub(crate) use self::{
    args::{Changes, RunArgs},
    causes::{CauseMonitor, Causes},
    control::{RunController, control_channel},
    coordinator::LoadTest,
    findings::Finding,
    outputs::Outputs,
    phases::Phase,
    report::{Report, SecondStats, Stage, name},
    totals::Percentiles,
};

/// Runs the load test and writes its report.
pub(crate) async fn run(args: RunArgs) -> Result<ExitCode> {
    let test = LoadTest {
        shape: args.shape()?,
        server: args.server(),
        prefix: args.prefix().to_owned(),
        pids: args.pid.clone(),
        connect_timeout: None,
        control: None,
    };
    let mut stats_writer = args.outputs.lines()?;
    let monitor = CauseMonitor::new(&args.metrics);
    let (report, timeline) = monitor.run(test, &mut stats_writer).await?;

    let shape_path = args.shape.as_deref().map(Path::new);
    let title = shape_path.and_then(Path::file_stem);
    let title = title.map_or_else(|| "load test".into(), |title| title.to_string_lossy());
    args.outputs.write_report(&report, &timeline, &title)
}
