//! Fleet simulator and benchmark tool: connects devices, sends heartbeats and shadow updates, and
//! measures the server as a black box.
//!
//! - `run` applies a load shape to a running server.
//! - `compare` gives Umbel and other brokers the same work in one run, because only ratios are
//!   meaningful on a shared machine.
//! - `million` starts a cluster for a million devices and kills some of its nodes.
//! - `large-node` connects a million devices to one node, or three, through in-memory streams.
//! - `overload` offers nodes more than their capacity, and checks that they keep working.
//! - `cluster` measures three nodes, against a single node where the ratio matters.
//! - `enrol` measures certificate provisioning.
//! - `ingest` measures the cost of each stage of a report.
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command-line program"
)]
#![expect(
    clippy::cast_precision_loss,
    reason = "counts and sizes far below 2^52"
)]
#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "a client ignores unexpected packets"
)]

mod assignment;
mod backoff;
mod cameras;
mod client;
mod cluster;
mod compare;
mod controllers;
mod enrol;
mod faces;
mod interrupt;
mod large_node;
mod limits;
mod measure;
mod million;
mod overload;
mod payloads;
mod programs;
mod run;
mod sample;
mod scheduling;
mod shape;
mod tls;
mod worker;

use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};

use crate::interrupt::until_interrupted;

#[derive(Parser)]
#[command(
    name = "umbel-loadtest",
    version,
    about = "Simulate a fleet of devices and measure performance"
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run a load test against any running MQTT broker.
    Run(Box<run::RunArgs>),
    /// List the load shapes, or print one as a starting point for your own.
    Shapes {
        /// Load shape to print.
        name: Option<String>,
    },
    /// Run the same workload on Umbel and other brokers, and print the ratios.
    Compare(Box<compare::CompareArgs>),
    /// Connect a million devices on this machine, kill nodes, and measure the effect on the devices.
    Million(Box<million::MillionArgs>),
    /// Run a million realistic devices against one node, or three, through in-memory streams.
    LargeNode(Box<large_node::LargeNodeArgs>),
    /// Measure the cost per device of a fleet that uses mutual TLS and stores telemetry.
    Fleet(Box<million::fleet::FleetArgs>),
    /// Start nodes, measure their capacity, and check how they handle slow devices, overload and a restart.
    Overload(Box<overload::OverloadArgs>),
    /// Start a node and measure how fast it issues certificates to new devices.
    Enrol(enrol::EnrolArgs),
    /// Simulate face-recognition boxes against `umbel dev`: heartbeats, enrollment sync, and events with pictures.
    Faces(faces::FacesArgs),
    /// Simulate cameras of the hive-cam profile, or benchmark a node with 1,000 of them.
    Cameras(Box<cameras::CamerasArgs>),
    /// Measure the cost of a report from MQTT to history, compared with mosquitto and a plain insert.
    Ingest(compare::ingest::IngestArgs),
    /// Simulate F2 door and sensor controllers against `umbel dev --profile f2`.
    Controllers(controllers::ControllersArgs),
    /// Start a three-node cluster and benchmark it.
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Simulate a part of the fleet (started by `run`).
    #[command(hide = true)]
    Worker,
}

fn main() -> Result<ExitCode> {
    let command = Cli::parse().command;
    // A worker runs its own single-threaded event loop.
    if let Command::Worker = command {
        worker::run()?;
        return Ok(ExitCode::SUCCESS);
    }

    let runtime = tokio::runtime::Runtime::new()?;
    runtime.block_on(async {
        match command {
            Command::Run(args) => return run::run(*args).await,
            Command::Million(args) => return million::run(*args).await,
            Command::LargeNode(args) => return Box::pin(large_node::run(*args)).await,
            Command::Fleet(args) => return million::fleet::run(*args).await,
            Command::Overload(args) => return until_interrupted(overload::run(*args)).await,
            Command::Compare(args) => return until_interrupted(compare::run(*args)).await,
            Command::Cameras(args) => until_interrupted(cameras::run(*args)).await?,
            Command::Enrol(args) => until_interrupted(enrol::run(args)).await?,
            Command::Ingest(args) => until_interrupted(compare::ingest::run(args)).await?,
            Command::Faces(args) => faces::run(args).await?,
            Command::Controllers(args) => until_interrupted(controllers::run(args)).await?,
            Command::Shapes { name } => shape::show(name.as_deref())?,
            Command::Cluster(subcommand) => until_interrupted(cluster::run(subcommand)).await?,
            Command::Worker => {},
        }
        Ok(ExitCode::SUCCESS)
    })
}
