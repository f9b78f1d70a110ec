//! Compares shadow updates on a cluster and on a single node, at maximum throughput and at a fixed
//! rate.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use clap::{Args, builder::BoolishValueParser};
use rumqttc::mqttbytes::{QoS, v4::Packet};
use serde::Serialize;
use tokio::{
    sync::Semaphore,
    task::JoinSet,
    time::{sleep_until, timeout},
};

use super::{
    CommonArgs, WorkDir, load_average,
    nodes::{Nodes, Plan},
    write_report,
};
use crate::{
    client::{Client, RESPONSE_TIMEOUT},
    limits,
    sample::{Latencies, Summary},
};

/// Maximum concurrent connection attempts.
const CONNECTING_MAX: usize = 64;
const KEEP_ALIVE: Duration = Duration::from_mins(15);
const FLUSHES: &str = "umbel_log_flushes_total";

/// `umbel-loadtest cluster write`
#[derive(Args)]
pub(crate) struct WriteArgs {
    /// Cluster sizes to measure, one after another.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 3])]
    nodes: Vec<usize>,
    /// Settings of the change log to measure for each size: on, off, or on,off.
    #[arg(long, value_delimiter = ',', default_value = "on", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    change_log: Vec<bool>,
    /// Number of shards.
    #[arg(long, default_value_t = 64)]
    shards: u16,
    /// Number of devices, spread over the nodes. Each has at most one update in flight.
    #[arg(long, default_value_t = 1500)]
    devices: usize,
    /// Total updates per second in the second phase.
    #[arg(long, default_value_t = 500)]
    rate: u32,
    /// Duration of each phase in seconds.
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// Seconds of warm-up at full speed, so that every device is registered and its actor is awake.
    #[arg(long, default_value_t = 5)]
    warm_seconds: u64,
    /// Size of the reported value in bytes.
    #[arg(long, default_value_t = 200)]
    report_bytes: usize,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Serialize)]
struct WriteResult {
    nodes: usize,
    #[serde(flatten)]
    setup: Setup,
    #[serde(rename = "offered")]
    offered_rate: Option<u32>,
    updates_per_second: f64,
    rejected: u64,
    latency: Summary,
    cpu_micros_per_update: f64,
    syncs_per_second_and_node: f64,
}

#[derive(Clone, Copy, Serialize)]
struct Setup {
    change_log: bool,
    /// Includes one SUBSCRIBE for each device.
    connects_per_second: f64,
}

/// Measures and prints the table.
pub(super) async fn run(args: WriteArgs) -> Result<()> {
    limits::check(args.devices, args.devices)?;
    let folder = WorkDir::new(&args.common)?;
    let load_before = load_average()?;
    let mut results = Vec::new();
    println!(
        "{:<6} {:>9} {:>10} {:>9} {:>9} {:>9} {:>14} {:>13} {:>9} {:>4} {:>11}",
        "nodes",
        "offered",
        "updates/s",
        "p50 ms",
        "p99 ms",
        "max ms",
        "µs CPU/update",
        "syncs/s,node",
        "rejected",
        "log",
        "connects/s"
    );

    let combinations = args
        .nodes
        .iter()
        .flat_map(|node_count| args.change_log.iter().map(|is_on| (*node_count, *is_on)));
    for (run_index, (node_count, change_log)) in combinations.enumerate() {
        let plan = Plan {
            umbel: &args.common.umbel,
            folder: &folder.subdir(&format!("run-{run_index}-nodes-{node_count}"))?,
            nodes: node_count,
            gateways: 0,
            shards: args.shards,
            huge_pages: false,
        };
        let settings = if change_log {
            ""
        } else {
            "[changes]\nenabled = false\nhistory_entries = 0\n"
        };
        let nodes = Nodes::start_with(&plan, settings).await?;

        let started_at = Instant::now();
        let mut devices = connect(&nodes, args.devices).await?;
        let setup = Setup {
            change_log,
            connects_per_second: args.devices as f64 / started_at.elapsed().as_secs_f64(),
        };

        let warm_up = Workload::new(&args, None, args.warm_seconds);
        devices = warm_up.run(devices).await?;
        for offered_rate in [None, Some(args.rate)] {
            let result;
            (devices, result) = measure(&nodes, devices, &args, setup, offered_rate).await?;
            print(&result);
            results.push(result);
        }
        drop(devices);
        nodes.kill_all()?;
    }

    write_report(&args.common, load_before, results)
}

fn print(result: &WriteResult) {
    println!(
        "{:<6} {:>9} {:>10.0} {:>9.1} {:>9.1} {:>9.1} {:>14.0} {:>13.0} {:>9} {:>4} {:>11.0}",
        result.nodes,
        result
            .offered_rate
            .map_or_else(|| "flat out".to_owned(), |rate| rate.to_string()),
        result.updates_per_second,
        result.latency.p50_ms,
        result.latency.p99_ms,
        result.latency.max_ms,
        result.cpu_micros_per_update,
        result.syncs_per_second_and_node,
        result.rejected,
        if result.setup.change_log { "on" } else { "off" },
        result.setup.connects_per_second,
    );
}

struct Device {
    client: Client,
    id: String,
    update_count: u64,
}

/// Connects devices to the nodes round-robin, and subscribes each to its update responses.
async fn connect(nodes: &Nodes, count: usize) -> Result<Vec<Device>> {
    let permits = Arc::new(Semaphore::new(CONNECTING_MAX));
    let mut tasks = JoinSet::new();
    for n in 0..count {
        let target = nodes.target(n % nodes.count())?;
        let permits = Arc::clone(&permits);
        tasks.spawn(async move {
            let _permit = permits.acquire().await?;
            let id = format!("writer-{n:05}");
            let source = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
            let mut client = Client::connect(&target, source, &id, KEEP_ALIVE).await?;
            let filter = format!("$aws/things/{id}/shadow/update/+");
            client.subscribe(&filter).await?;
            anyhow::Ok(Device {
                client,
                id,
                update_count: 0,
            })
        });
    }

    let mut devices = Vec::with_capacity(count);
    while let Some(device) = tasks.join_next().await {
        devices.push(device??);
    }
    Ok(devices)
}

async fn measure(
    nodes: &Nodes,
    devices: Vec<Device>,
    args: &WriteArgs,
    setup: Setup,
    offered_rate: Option<u32>,
) -> Result<(Vec<Device>, WriteResult)> {
    let workload = Workload::new(args, offered_rate, args.seconds);
    let cpu = nodes.cpu()?;
    let flushes = nodes.counter(FLUSHES).await?;
    let started_at = Instant::now();
    let devices = workload.run(devices).await?;

    let seconds = started_at.elapsed().as_secs_f64();
    let cpu = nodes.cpu()?.saturating_sub(cpu);
    let flushes = nodes.counter(FLUSHES).await? - flushes;
    let latency = workload.latencies.summary();
    let updates = latency.count.max(1) as f64;

    let result = WriteResult {
        nodes: nodes.count(),
        setup,
        offered_rate,
        updates_per_second: latency.count as f64 / seconds,
        rejected: workload.rejected.load(Ordering::Relaxed),
        latency,
        cpu_micros_per_update: cpu.as_secs_f64() * 1e6 / updates,
        syncs_per_second_and_node: flushes / seconds / nodes.count().max(1) as f64,
    };
    Ok((devices, result))
}

/// One measurement phase.
struct Workload {
    duration: Duration,
    /// Interval between a device's updates. `None` sends them back to back.
    interval: Option<Duration>,
    padding: String,
    latencies: Latencies,
    rejected: AtomicU64,
}

impl Workload {
    fn new(args: &WriteArgs, offered_rate: Option<u32>, seconds: u64) -> Arc<Self> {
        let interval_secs = |rate: u32| args.devices as f64 / f64::from(rate.max(1));
        Arc::new(Self {
            duration: Duration::from_secs(seconds),
            interval: offered_rate.map(|rate| Duration::from_secs_f64(interval_secs(rate))),
            padding: "x".repeat(args.report_bytes),
            latencies: Latencies::new(),
            rejected: AtomicU64::new(0),
        })
    }

    /// Runs updates on all devices for the duration, and returns the devices.
    async fn run(self: &Arc<Self>, devices: Vec<Device>) -> Result<Vec<Device>> {
        let count = devices.len();
        let mut tasks = JoinSet::new();
        for (n, mut device) in devices.into_iter().enumerate() {
            let workload = Arc::clone(self);
            tasks.spawn(async move {
                workload
                    .run_device(&mut device, n as f64 / count.max(1) as f64)
                    .await?;
                anyhow::Ok(device)
            });
        }

        let mut devices = Vec::with_capacity(count);
        while let Some(device) = tasks.join_next().await {
            devices.push(device??);
        }
        Ok(devices)
    }

    /// Measures latency from the scheduled time, so that it includes waiting for the previous
    /// update.
    async fn run_device(&self, device: &mut Device, phase: f64) -> Result<()> {
        let end = Instant::now() + self.duration;
        let mut due = Instant::now() + self.interval.unwrap_or_default().mul_f64(phase);
        while due < end {
            sleep_until(due.into()).await;
            if self.update(device).await? {
                self.latencies.record(due.elapsed());
            } else {
                self.rejected.fetch_add(1, Ordering::Relaxed);
            }
            due = self
                .interval
                .map_or_else(Instant::now, |interval| due + interval);
        }
        Ok(())
    }

    /// Sends an update and returns whether it was accepted.
    async fn update(&self, device: &mut Device) -> Result<bool> {
        device.update_count += 1;
        let topic = format!("$aws/things/{}/shadow/update", device.id);
        let update_count = device.update_count;
        let padding = &self.padding;
        let body = format!(
            r#"{{"state":{{"reported":{{"count":{update_count},"filling":"{padding}"}}}}}}"#
        );
        let client = &mut device.client;
        client
            .publish(&topic, QoS::AtLeastOnce, body.as_bytes())
            .await?;

        loop {
            let packet = timeout(RESPONSE_TIMEOUT, client.next())
                .await
                .with_context(|| format!("{}: no answer to an update", device.id))??;
            let Packet::Publish(message) = packet else {
                continue;
            };
            if message.qos == QoS::AtLeastOnce {
                client.acknowledge(message.pkid).await?;
            }

            if message.topic.ends_with("/accepted") {
                return Ok(true);
            } else if message.topic.ends_with("/rejected") {
                return Ok(false);
            }
        }
    }
}
