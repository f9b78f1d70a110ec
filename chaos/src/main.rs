//! A program that breaks a node and judges it.
//!
//! `kill` kills and restarts the process under load again and again; `powercut` does the same and throws away everything
//! the disk was not told to keep; `rubbish` sends malformed packets beside a neighbour that must not notice. The first
//! two record what clients were told and what they saw, and [`oracle`] judges it. A run
//! that compared nothing, or whose controls misbehave, is void, which is a failure.
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a program that talks to a person"
)]
#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "a client passes over packets it did not ask for"
)]

mod campaign;
mod cluster;
mod control;
mod edge;
mod history;
mod malformed;
mod oracle;
mod queue;
mod report;
mod seeds;
mod site;
mod worker;

use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};

#[derive(Parser)]
#[command(
    name = "umbel-chaos",
    version,
    about = "Fault-injection tests for Umbel"
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Kill a node (SIGKILL) under load, restart it, and check the history of operations.
    Kill(campaign::Options),
    /// Cut the power of a node's disk under load. Requires root, a loop device and `xfs_io`.
    Powercut(campaign::Options),
    /// Kill, pause, restart and partition cluster nodes under load, and check the history of operations. Partitions require root.
    Cluster(cluster::Options),
    /// Send malformed packets over many connections, and check that a well-behaved client is not affected.
    Rubbish(malformed::Options),
    /// Kill a device (`umbel-edge`) and cut its power while it queues events. Then check which events the node received.
    Edge(edge::queue::Options),
    /// Measure the memory and CPU time of a device that reports once per second.
    EdgeCost(edge::cost::Options),
    /// Run a control writer with known behavior, to verify that the power cut and the checker work.
    #[command(hide = true)]
    Control(control::Options),
}

#[tokio::main]
async fn main() -> Result<ExitCode> {
    match Cli::parse().command {
        Command::Kill(options) => campaign::kill(options).await,
        Command::Powercut(options) => campaign::powercut(options).await,
        Command::Cluster(options) => cluster::run(options).await,
        Command::Rubbish(options) => malformed::run(options).await,
        Command::Edge(options) => edge::queue::run(options).await,
        Command::EdgeCost(options) => edge::cost::run(options).await,
        Command::Control(options) => control::write(&options).map(|()| ExitCode::SUCCESS),
    }
}
