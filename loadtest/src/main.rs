//! A program that plays a fleet: connects devices, keeps them beating, changes their shadows, and measures.
//!
//! It sees a server only from outside. `run` plays a load shape against one that is there; `compare` starts Umbel and other
//! brokers and gives all the same work in one run, because on a shared machine only ratios mean anything; `million` starts a
//! cluster for a million devices and kills some of it; `cluster` starts three nodes, and beside them a cluster of one where
//! the ratio is what counts; `enrol` has a node give certificates to new devices; `ingest` prices the stages of a report.
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a program that talks to a person"
)]
#![expect(
    clippy::cast_precision_loss,
    reason = "counts and sizes far below 2^52"
)]
#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "a client passes over packets it did not ask for"
)]

mod assignment;
mod backoff;
mod cameras;
mod client;
mod cluster;
mod compare;
mod controllers;
mod crowd;
mod enrol;
mod faces;
mod interrupt;
mod limits;
mod measure;
mod million;
mod programs;
mod run;
mod sample;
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
    about = "Plays a fleet of devices and measures"
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Load a server that is running: any MQTT broker.
    Run(Box<run::RunArgs>),
    /// List the load shapes, or print one as the beginning of your own.
    Shapes {
        /// Print this one.
        name: Option<String>,
    },
    /// Give Umbel and other brokers the same work, and print the ratios.
    Compare(Box<compare::CompareArgs>),
    /// Hold a million devices on this machine, kill nodes, and see what becomes of them.
    Million(Box<million::MillionArgs>),
    /// Start a node, and have it give certificates to new devices as fast as it can.
    Enrol(enrol::EnrolArgs),
    /// Play face-recognition boxes against `umbel dev`: heartbeats, enrolment sync, and events with pictures.
    Faces(faces::FacesArgs),
    /// Play cameras of the profile hive-cam, or measure a node with a thousand of them.
    Cameras(Box<cameras::CamerasArgs>),
    /// Measure what a report costs from MQTT to history, beside mosquitto and a bare insert.
    Ingest(compare::ingest::IngestArgs),
    /// Play F2 door and sensor controllers against `umbel dev --profile f2`.
    Controllers(controllers::ControllersArgs),
    /// Start a cluster of three nodes and measure it.
    #[command(subcommand)]
    Cluster(cluster::Verb),
    /// Play a part of the fleet (started by `run`).
    #[command(hide = true)]
    Worker,
}

fn main() -> Result<ExitCode> {
    let command = Cli::parse().command;
    // A worker has one thread and a loop of its own.
    if let Command::Worker = command {
        worker::run()?;
        return Ok(ExitCode::SUCCESS);
    }
    let runtime = tokio::runtime::Runtime::new()?;
    runtime.block_on(async {
        match command {
            Command::Run(args) => return run::run(*args).await,
            Command::Million(args) => return million::run(*args).await,
            Command::Compare(args) => return until_interrupted(compare::run(*args)).await,
            Command::Cameras(args) => until_interrupted(cameras::run(*args)).await?,
            Command::Enrol(args) => until_interrupted(enrol::run(args)).await?,
            Command::Ingest(args) => until_interrupted(compare::ingest::run(args)).await?,
            Command::Faces(args) => faces::run(args).await?,
            Command::Controllers(args) => until_interrupted(controllers::run(args)).await?,
            Command::Shapes { name } => shape::show(name.as_deref())?,
            Command::Cluster(verb) => until_interrupted(cluster::run(verb)).await?,
            Command::Worker => {},
        }
        Ok(ExitCode::SUCCESS)
    })
}
