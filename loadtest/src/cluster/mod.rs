//! `umbel-loadtest cluster`: starts nodes as processes and measures what being three costs and gives.
//!
//! Everything is seen from outside: ports, `/proc`, `/metrics`. Nodes are started with their defaults.

pub(crate) mod api;
mod configure;
mod cross_node;
mod devices;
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
pub(crate) enum Verb {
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
    /// Simulate the devices of one node in a separate process (used by `reconnect` and `configure`).
    #[command(hide = true)]
    Devices(devices::DevicesArgs),
}

/// Options shared by all cluster benchmarks.
#[derive(Args)]
pub(crate) struct Common {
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

/// Measures.
pub(crate) async fn run(verb: Verb) -> Result<()> {
    match verb {
        Verb::Idle(args) => idle::run(args).await,
        Verb::Write(args) => write::run(args).await,
        Verb::Cross(args) => cross_node::run(args).await,
        Verb::Reconnect(args) => reconnect::run(args).await,
        Verb::Index(args) => index::run(args).await,
        Verb::Configure(args) => configure::run(args).await,
        Verb::Devices(args) => devices::run(args).await,
    }
}

/// Where nodes keep their files: removed at the end if nobody named it.
pub(crate) enum Folder {
    Named(PathBuf),
    Temporary(TempDir),
}

impl Folder {
    fn new(common: &Common) -> Result<Self> {
        Self::at(common.folder.as_deref())
    }

    /// The folder of this name, or a temporary one.
    pub(crate) fn at(folder: Option<&Path>) -> Result<Self> {
        match folder {
            None => Ok(Self::Temporary(tempfile::tempdir()?)),
            Some(folder) => {
                fs::create_dir_all(folder).with_context(|| folder.display().to_string())?;
                Ok(Self::Named(folder.to_owned()))
            },
        }
    }

    /// A new folder in it.
    pub(crate) fn part(&self, name: &str) -> Result<PathBuf> {
        let folder = match self {
            Self::Named(folder) => folder.join(name),
            Self::Temporary(folder) => folder.path().join(name),
        };
        fs::create_dir(&folder).with_context(|| folder.display().to_string())?;
        Ok(folder)
    }
}

/// A result, and how busy the machine was.
#[derive(Serialize)]
struct Measured<T> {
    load_before: String,
    load_after: String,
    result: T,
}

/// Load averages of one, five and fifteen minutes.
fn load() -> Result<String> {
    let text = fs::read_to_string("/proc/loadavg").context("/proc/loadavg")?;
    let averages: Vec<&str> = text.split(' ').take(3).collect();
    Ok(averages.join(" "))
}

/// Says how busy the machine was, and writes the JSON.
fn conclude<T: Serialize>(common: &Common, load_before: String, result: T) -> Result<()> {
    let load_after = load()?;
    println!("load average {load_before} before, {load_after} after");
    let measured = Measured {
        load_before,
        load_after,
        result,
    };
    if let Some(path) = &common.json {
        fs::write(path, serde_json::to_vec_pretty(&measured)?)
            .with_context(|| path.display().to_string())?;
    }
    Ok(())
}
