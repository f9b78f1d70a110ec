//! Compares delivery to a subscriber on another node with delivery on the same node.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use clap::Args;
use rumqttc::mqttbytes::{QoS, v4::Packet};
use serde::Serialize;
use tokio::{
    task::JoinSet,
    time::{sleep, sleep_until, timeout},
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

const KEEP_ALIVE: Duration = Duration::from_mins(15);

/// `umbel-loadtest cluster cross`
#[derive(Args)]
pub(crate) struct CrossArgs {
    /// Number of nodes.
    #[arg(long, default_value_t = 3)]
    nodes: usize,
    /// Number of shards.
    #[arg(long, default_value_t = 64)]
    shards: u16,
    /// Number of publisher-subscriber pairs. Each pair has at most one message in flight.
    #[arg(long, default_value_t = 100)]
    pairs: usize,
    /// Total messages per second in the fixed-rate measurement.
    #[arg(long, default_value_t = 500)]
    rate: u32,
    /// Duration of each measurement in seconds. A round has four measurements.
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Number of rounds. Same-node and cross-node measurements alternate, so that background load affects both.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Message size in bytes.
    #[arg(long, default_value_t = 512)]
    bytes: usize,
    #[command(flatten)]
    common: CommonArgs,
}

/// Messages published on the first node, over all rounds.
#[derive(Serialize)]
struct CrossResult {
    subscriber: &'static str,
    #[serde(rename = "offered")]
    offered_rate: Option<u32>,
    messages_per_second: f64,
    latency: Summary,
    /// Sum over all nodes, minus their idle usage.
    cpu_micros_per_message: f64,
}

/// Measures and prints the table.
pub(super) async fn run(args: CrossArgs) -> Result<()> {
    // Each pair exists twice: with a local and with a remote subscriber.
    limits::check(4 * args.pairs, 4 * args.pairs)?;
    let folder = WorkDir::new(&args.common)?;
    let load_before = load_average()?;
    let nodes = Nodes::start(&Plan {
        umbel: &args.common.umbel,
        folder: &folder.subdir("nodes")?,
        nodes: args.nodes,
        gateways: 0,
        shards: args.shards,
        huge_pages: false,
    })
    .await?;

    let mut scenarios = Vec::new();
    for (name, subscriber_node) in [("same node", 0), ("other node", 1)] {
        let pairs = connect(&nodes, &args, subscriber_node).await?;
        let tallies = [None, Some(args.rate)].map(Tally::new);
        scenarios.push((name, pairs, tallies));
    }

    // Wait for the disk syncs of the connects before measuring idle usage.
    sleep(Duration::from_secs(3)).await;
    let cpu_before = nodes.cpu()?;
    let started_at = Instant::now();
    sleep(Duration::from_secs(args.seconds.max(5))).await;
    let idle_cores =
        nodes.cpu()?.saturating_sub(cpu_before).as_secs_f64() / started_at.elapsed().as_secs_f64();

    let payload: Arc<[u8]> = vec![b'x'; args.bytes].into();
    for _ in 0..args.rounds {
        for (_, pairs, tallies) in &mut scenarios {
            for tally in tallies {
                tally.run_round(&nodes, pairs, &args, &payload).await?;
            }
        }
    }

    println!(
        "{:<12} {:>9} {:>11} {:>9} {:>9} {:>9} {:>15}",
        "subscriber", "offered", "messages/s", "p50 ms", "p99 ms", "max ms", "µs CPU/message"
    );
    let mut results = Vec::new();
    for (name, _, tallies) in &scenarios {
        for tally in tallies {
            let result = tally.summarize(name, idle_cores);
            print(&result);
            results.push(result);
        }
    }

    nodes.kill_all()?;
    write_report(&args.common, load_before, results)
}

fn print(result: &CrossResult) {
    println!(
        "{:<12} {:>9} {:>11.0} {:>9.2} {:>9.2} {:>9.2} {:>15.1}",
        result.subscriber,
        result
            .offered_rate
            .map_or_else(|| "flat out".to_owned(), |rate| rate.to_string()),
        result.messages_per_second,
        result.latency.p50_ms,
        result.latency.p99_ms,
        result.latency.max_ms,
        result.cpu_micros_per_message,
    );
}

struct Pair {
    publisher: Client,
    subscriber: Client,
    topic: String,
}

async fn connect(nodes: &Nodes, args: &CrossArgs, subscriber_node: usize) -> Result<Vec<Pair>> {
    let source = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let mut pairs = Vec::with_capacity(args.pairs);
    for n in 0..args.pairs {
        let topic = format!("cross/{subscriber_node}/{n}");
        let publisher_id = format!("from-{subscriber_node}-{n}");
        let subscriber_id = format!("to-{subscriber_node}-{n}");
        let mut subscriber = Client::connect(
            &nodes.target(subscriber_node)?,
            source,
            &subscriber_id,
            KEEP_ALIVE,
        )
        .await?;
        subscriber.subscribe(&topic).await?;
        let publisher =
            Client::connect(&nodes.target(0)?, source, &publisher_id, KEEP_ALIVE).await?;
        pairs.push(Pair {
            publisher,
            subscriber,
            topic,
        });
    }
    Ok(pairs)
}

/// Totals of one measurement over all rounds.
struct Tally {
    offered_rate: Option<u32>,
    latencies: Arc<Latencies>,
    cpu: Duration,
    elapsed: Duration,
}

impl Tally {
    fn new(offered_rate: Option<u32>) -> Self {
        Self {
            offered_rate,
            latencies: Arc::new(Latencies::new()),
            cpu: Duration::ZERO,
            elapsed: Duration::ZERO,
        }
    }

    /// Runs one round.
    async fn run_round(
        &mut self,
        nodes: &Nodes,
        pairs: &mut Vec<Pair>,
        args: &CrossArgs,
        payload: &Arc<[u8]>,
    ) -> Result<()> {
        let pair_count = pairs.len().max(1) as f64;
        let interval = self
            .offered_rate
            .map(|rate| Duration::from_secs_f64(pair_count / f64::from(rate.max(1))));
        let duration = Duration::from_secs(args.seconds);

        let cpu_before = nodes.cpu()?;
        let started_at = Instant::now();
        let mut tasks = JoinSet::new();
        for (n, mut pair) in pairs.drain(..).enumerate() {
            let latencies = Arc::clone(&self.latencies);
            let payload = Arc::clone(payload);
            tasks.spawn(async move {
                let mut due =
                    started_at + interval.unwrap_or_default().mul_f64(n as f64 / pair_count);
                while due < started_at + duration {
                    sleep_until(due.into()).await;
                    latencies.record(pair.deliver_message(&payload).await? - due);
                    due = interval.map_or_else(Instant::now, |interval| due + interval);
                }
                anyhow::Ok(pair)
            });
        }

        while let Some(pair) = tasks.join_next().await {
            pairs.push(pair??);
        }
        self.elapsed += started_at.elapsed();
        self.cpu += nodes.cpu()?.saturating_sub(cpu_before);
        Ok(())
    }

    /// Summarizes the rounds. `idle_cores` is the CPU seconds per second that all nodes use when
    /// idle.
    fn summarize(&self, subscriber: &'static str, idle_cores: f64) -> CrossResult {
        let latency = self.latencies.summary();
        let seconds = self.elapsed.as_secs_f64();
        let messages = latency.count.max(1) as f64;
        CrossResult {
            subscriber,
            offered_rate: self.offered_rate,
            messages_per_second: latency.count as f64 / seconds,
            latency,
            cpu_micros_per_message: (self.cpu.as_secs_f64() - idle_cores * seconds) * 1e6
                / messages,
        }
    }
}

impl Pair {
    /// Publishes a message and returns its arrival time.
    async fn deliver_message(&mut self, payload: &[u8]) -> Result<Instant> {
        let (acknowledged, arrival) = tokio::join!(
            self.publisher.publish_acknowledged(&self.topic, payload),
            timeout(RESPONSE_TIMEOUT, receive_message(&mut self.subscriber)),
        );
        acknowledged?;
        arrival.with_context(|| format!("nothing arrived on {}", self.topic))?
    }
}

async fn receive_message(subscriber: &mut Client) -> Result<Instant> {
    loop {
        if let Packet::Publish(message) = subscriber.next().await? {
            let arrived_at = Instant::now();
            if message.qos == QoS::AtLeastOnce {
                subscriber.acknowledge(message.pkid).await?;
            }
            return Ok(arrived_at);
        }
    }
}
