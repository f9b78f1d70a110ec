//! Runs the production code of a cluster on a simulated clock, network and disk. One seed determines
//! a whole run. See `docs/simulation.md`, and start reading at `scenario.rs`.
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command-line program"
)]
#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "a client ignores unexpected packets"
)]

mod campaign;
mod clients;
mod disk;
mod faults;
mod invariants;
mod ledger;
mod machine;
mod membership;
mod network;
mod node;
mod partitions;
mod repair;
mod scenario;
mod settings;
mod trace;
mod world;

use std::{
    process::ExitCode,
    sync::mpsc::{self, Receiver, RecvTimeoutError},
    thread,
    time::Duration,
};

use anyhow::{Result, bail, ensure};
use clap::Parser;
use tracing_subscriber::{filter::Targets, fmt, prelude::*};
use umbel_storage::simulation::Bug;

/// Real time. A deadlock or a busy loop stops the simulated clock.
const STALL_TIMEOUT: Duration = Duration::from_mins(2);

/// Simulate a cluster under faults, and check its guarantees.
#[derive(Parser)]
#[expect(clippy::large_enum_variant, reason = "there is one value")]
enum Command {
    /// Run one seed and print its timeline.
    Seed {
        seed: u64,
        /// Switch on a planted bug.
        #[arg(long)]
        bug: Option<Bug>,
        /// Also print logs as they happen. Examples: `info`, or `umbel_mqtt=debug,umbel_sim=trace`.
        #[arg(long)]
        log: Option<Targets>,
        /// Print the result as JSON.
        #[arg(long)]
        json: bool,
    },
    /// Run many seeds. Fails if a check fails, or if no seed reaches some kind of fault.
    Campaign(campaign::Options),
    /// Check that the simulation finds each planted bug.
    Bugs {
        /// Default: all except `stale-cache`.
        bugs: Vec<Bug>,
    },
}

/// Waits while the simulated clock advances, so that a busy machine fails no seed.
/// Each phase of the scenario has its own limit in simulated time.
fn wait_for_report(result: &Receiver<trace::Report>) -> Result<trace::Report> {
    loop {
        let before = trace::now();
        match result.recv_timeout(STALL_TIMEOUT) {
            Ok(report) => return Ok(report),
            Err(RecvTimeoutError::Timeout) => {
                ensure!(trace::now() > before, "the run hangs at {before:?}");
            },
            Err(RecvTimeoutError::Disconnected) => {
                bail!("the run has panicked at {:?}", trace::now())
            },
        }
    }
}

fn main() -> Result<ExitCode> {
    let has_passed = match Command::parse() {
        Command::Seed {
            seed,
            bug,
            log,
            json,
        } => {
            if let Some(filter) = log {
                let time: fn(&mut fmt::format::Writer<'_>) -> _ = |line| {
                    write!(
                        line,
                        "{:8.3} {}",
                        trace::now().as_secs_f64(),
                        machine::current_name()
                    )
                };
                let format = fmt::layer()
                    .with_timer(time)
                    .with_ansi(false)
                    .with_writer(std::io::stderr);
                tracing_subscriber::registry()
                    .with(format)
                    .with(filter)
                    .init();
            }
            machine::install_hooks(bug)?;
            umbel_entropy::seed(seed);
            // A new thread has no random state from before the seed was set.
            let (sender, result) = mpsc::channel();
            thread::Builder::new()
                .stack_size(64 << 20)
                .spawn(move || drop(sender.send(scenario::run(seed))))?;
            let report = wait_for_report(&result)?;
            if json {
                println!("{}", serde_json::to_string(&report)?);
            } else {
                println!("{report}");
            }
            report.violations.is_empty()
        },
        Command::Campaign(options) => campaign::run(&options)?,
        Command::Bugs { bugs } => campaign::find_bugs(&bugs)?,
    };
    Ok(ExitCode::from(u8::from(!has_passed)))
}
