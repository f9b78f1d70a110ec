//! `umbel-loadtest cluster`: starts nodes as processes and measures the costs and benefits of a
//! three-node cluster.
//!
//! Nodes run with their defaults, and are observed only through their ports, `/proc` and
//! `/metrics`.

pub(crate) mod api;
mod configure;
mod cross_node;
mod fleet;
mod idle;
mod index;
pub(crate) mod nodes;
mod reconnect;
mod write;

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use clap::{Args, Subcommand};
use serde::Serialize;
use tempfile::TempDir;

/// Cluster benchmarks.
#[derive(Subcommand)]
pub(crate) enum ClusterCommand {
    /// Measure the CPU and memory usage of idle nodes.
    Idle(idle::IdleArgs),
    /// Measure shadow updates that are durable on every replica, compared with a single node.
    Write(write::WriteArgs),
    /// Measure the overhead of a message whose subscriber is on another node.
    Cross(cross_node::CrossArgs),
    /// Kill a node and measure how its devices reconnect to the other nodes.
    Reconnect(reconnect::ReconnectArgs),
    /// Measure a large registry: index memory, list and count queries, and start-up time.
    Index(index::IndexArgs),
    /// Measure how long connected devices take to receive and report a configuration.
    Configure(configure::ConfigureArgs),
}

/// Options shared by all cluster benchmarks.
#[derive(Args)]
pub(crate) struct CommonArgs {
    /// Path of the umbel binary.
    #[arg(long, default_value = "target/release/umbel")]
    umbel: PathBuf,
    /// Directory for the nodes' data and logs. Default: a temporary directory.
    #[arg(long)]
    folder: Option<PathBuf>,
    /// Write the result to this file as JSON.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

pub(crate) async fn run(command: ClusterCommand) -> Result<()> {
    match command {
        ClusterCommand::Idle(args) => idle::run(args).await,
        ClusterCommand::Write(args) => write::run(args).await,
        ClusterCommand::Cross(args) => cross_node::run(args).await,
        ClusterCommand::Reconnect(args) => reconnect::run(args).await,
        ClusterCommand::Index(args) => index::run(args).await,
        ClusterCommand::Configure(args) => configure::run(args).await,
    }
}

/// Working directory of the nodes. Deleted at the end unless the user specified it.
pub(crate) enum WorkDir {
    Named(PathBuf),
    Temporary(TempDir),
}

impl WorkDir {
    fn new(common: &CommonArgs) -> Result<Self> {
        Self::at(common.folder.as_deref())
    }

    /// Uses `folder`, or creates a temporary directory.
    pub(crate) fn at(folder: Option<&Path>) -> Result<Self> {
        match folder {
            None => Ok(Self::Temporary(tempfile::tempdir()?)),
            Some(folder) => {
                fs::create_dir_all(folder).with_context(|| folder.display().to_string())?;
                Ok(Self::Named(folder.to_owned()))
            },
        }
    }

    pub(crate) fn path(&self) -> &Path {
        match self {
            Self::Named(folder) => folder,
            Self::Temporary(folder) => folder.path(),
        }
    }

    /// Creates a subdirectory.
    pub(crate) fn subdir(&self, name: &str) -> Result<PathBuf> {
        let folder = self.path().join(name);
        fs::create_dir(&folder).with_context(|| folder.display().to_string())?;
        Ok(folder)
    }
}

/// A result with the machine's load averages.
#[derive(Serialize)]
struct Measured<T> {
    load_before: String,
    load_after: String,
    result: T,
}

/// Load averages of one, five and fifteen minutes.
fn load_average() -> Result<String> {
    let text = fs::read_to_string("/proc/loadavg").context("/proc/loadavg")?;
    let averages: Vec<&str> = text.split(' ').take(3).collect();
    Ok(averages.join(" "))
}

/// Prints the load averages and writes the JSON report.
fn write_report<T: Serialize>(common: &CommonArgs, load_before: String, result: T) -> Result<()> {
    let load_after = load_average()?;
    println!("load average {load_before} before, {load_after} after");
    let report = Measured {
        load_before,
        load_after,
        result,
    };
    if let Some(path) = &common.json {
        fs::write(path, serde_json::to_vec_pretty(&report)?)
            .with_context(|| path.display().to_string())?;
    }
    Ok(())
}
