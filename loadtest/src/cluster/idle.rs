//! Measures the resource usage of idle nodes.

use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Args;
use serde::Serialize;
use tokio::time::sleep;
use umbel_testbed::proportional_bytes;

use super::{
    CommonArgs, WorkDir, load_average,
    nodes::{Nodes, Plan},
    write_report,
};

const MIB: f64 = 1_048_576.0;

/// `umbel-loadtest cluster idle`
#[derive(Args)]
pub(crate) struct IdleArgs {
    /// Number of shards. Each value is measured on a separate cluster.
    #[arg(long, value_delimiter = ',', default_values_t = [16, 64, 256])]
    shards: Vec<u16>,
    /// Number of nodes.
    #[arg(long, default_value_t = 3)]
    nodes: usize,
    /// Number of additional nodes that store no shards.
    #[arg(long, default_value_t = 0)]
    gateways: usize,
    /// Seconds to wait after the cluster is ready, to exclude start-up from the measurement.
    #[arg(long, default_value_t = 15)]
    rest_seconds: u64,
    /// Duration of the measurement in seconds.
    #[arg(long, default_value_t = 30)]
    seconds: u64,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Serialize)]
struct Idle {
    shards: u16,
    seconds: f64,
    /// Proportional set size (PSS) of all nodes.
    proportional_mib: f64,
    nodes: Vec<Node>,
}

#[derive(Serialize)]
struct Node {
    cpu_percent_of_a_core: f64,
    resident_mib: f64,
}

/// Measures and prints the table.
pub(super) async fn run(args: IdleArgs) -> Result<()> {
    let folder = WorkDir::new(&args.common)?;
    let load_before = load_average()?;
    let mut results = Vec::new();
    for shards in args.shards.iter().copied() {
        let nodes = Nodes::start(&Plan {
            umbel: &args.common.umbel,
            folder: &folder.subdir(&format!("shards-{shards}"))?,
            nodes: args.nodes,
            gateways: args.gateways,
            shards,
            huge_pages: false,
        })
        .await?;

        sleep(Duration::from_secs(args.rest_seconds)).await;
        let idle = measure(&nodes, shards, Duration::from_secs(args.seconds)).await?;
        nodes.kill_all()?;
        print(&idle);
        results.push(idle);
    }

    write_report(&args.common, load_before, results)
}

async fn measure(nodes: &Nodes, shards: u16, duration: Duration) -> Result<Idle> {
    let before = nodes.usage()?;
    let started_at = Instant::now();
    sleep(duration).await;
    let after = nodes.usage()?;
    let seconds = started_at.elapsed().as_secs_f64();

    let per_node = before.iter().zip(&after).map(|(before, after)| Node {
        cpu_percent_of_a_core: after.cpu.saturating_sub(before.cpu).as_secs_f64() / seconds * 100.0,
        resident_mib: after.resident as f64 / MIB,
    });
    let pss_bytes: Result<u64> = nodes.pids().into_iter().map(proportional_bytes).sum();
    Ok(Idle {
        shards,
        seconds,
        proportional_mib: pss_bytes? as f64 / MIB,
        nodes: per_node.collect(),
    })
}

fn print(idle: &Idle) {
    let cpu = || idle.nodes.iter().map(|node| node.cpu_percent_of_a_core);
    let resident = || idle.nodes.iter().map(|node| node.resident_mib);
    println!(
        "{:>4} shards, {} nodes, {:.0} s: together {:.1} % of a core and {:.0} MiB (PSS); one node at most {:.1} % and {:.0} MiB resident",
        idle.shards,
        idle.nodes.len(),
        idle.seconds,
        cpu().sum::<f64>(),
        idle.proportional_mib,
        cpu().fold(0.0, f64::max),
        resident().fold(0.0, f64::max),
    );
}
