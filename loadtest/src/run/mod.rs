//! `umbel-loadtest run`: plays a load shape against a server that is running.
//!
//! This process starts the workers that play the devices, leads them through connecting, measuring and finishing, and
//! adds up what they say. Each stage ends by itself.

mod args;
mod chart;
pub(crate) mod control;
mod coordinator;
mod findings;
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
    control::{Director, direct},
    coordinator::Play,
    findings::Finding,
    outputs::Outputs,
    phases::Phase,
    report::{Report, Second, Stage, name},
    totals::Spread,
};

/// Plays, measures and reports.
pub(crate) async fn run(args: RunArgs) -> Result<ExitCode> {
    let play = Play {
        shape: args.shape()?,
        server: args.server(),
        prefix: args.prefix().to_owned(),
        pids: args.pid.clone(),
        connect_within: None,
        directed: None,
    };
    let mut lines = args.outputs.lines()?;
    let (report, seconds) = play.run(&mut lines).await?;
    let shape = args.shape.as_deref().map(Path::new);
    let title = shape.and_then(Path::file_stem);
    let title = title.map_or_else(|| "load test".into(), |title| title.to_string_lossy());
    args.outputs.conclude(&report, &seconds, &title)
}
