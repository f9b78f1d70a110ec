//! Kills a node and measures how its devices reconnect to the others. No offline event may be
//! published for a device that reconnects or stays connected. A few devices stay away, to prove
//! that subscribers would receive such events.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use clap::Args;
use rumqttc::mqttbytes::{
    QoS,
    v4::{LastWill, Packet},
};
use serde::Serialize;
use tokio::{task::JoinSet, time::sleep};

use super::{
    CommonArgs, WorkDir,
    fleet::{idle_shape, run_with_fleet},
    load_average,
    nodes::{Nodes, Plan},
    write_report,
};
use crate::{
    client::Client,
    limits,
    measure::{Count, Latency},
    run::RunController,
    shape::Span,
};

const MIB: f64 = 1_048_576.0;
const PRESENCE: &str = "$aws/events/presence/disconnected";
const NODES: usize = 3;
const LEASES_LOST: &str = "umbel_shard_leases_lost_total";
const ELECTIONS: &str = "umbel_shard_elections_total";
/// Topic prefix of wills, followed by the device ID.
const WILLS: &str = "reconnect/will";

/// `umbel-loadtest cluster reconnect`
#[derive(Args)]
pub(crate) struct ReconnectArgs {
    /// Number of devices per node. Each has a will message.
    #[arg(long, default_value_t = 10_000)]
    devices: usize,
    /// Number of devices on the killed node that do not reconnect. Each must go offline once and have its will published once.
    #[arg(long, default_value_t = 20)]
    leavers: usize,
    /// Number of shards.
    #[arg(long, default_value_t = 64)]
    shards: u16,
    /// Initial connections opened per second on each node.
    #[arg(long, default_value_t = 400.0)]
    connect_rate: f64,
    /// Keep-alive of the devices in seconds.
    #[arg(long, default_value_t = 300)]
    keep_alive: u64,
    /// Timeout in seconds for all devices to reconnect.
    #[arg(long, default_value_t = 120)]
    back_within: u64,
    /// Seconds to listen for unexpected messages after all devices have reconnected and the grace period has ended.
    #[arg(long, default_value_t = 20)]
    listen_seconds: u64,
    /// `actors.reconnect_grace` of the nodes, in seconds.
    #[arg(long, default_value_t = 30)]
    grace: u64,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Serialize)]
struct ReconnectReport {
    devices_per_node: usize,
    lost: u64,
    #[serde(rename = "back")]
    reconnected: u64,
    /// Since the loss of the connection, in milliseconds. `None` unless all devices are back.
    #[serde(rename = "back_50_percent_ms")]
    reconnect_p50_ms: Option<u64>,
    #[serde(rename = "back_99_percent_ms")]
    reconnect_p99_ms: Option<u64>,
    #[serde(rename = "back_100_percent_ms")]
    reconnect_max_ms: Option<u64>,
    /// Devices of other nodes that lost their connection.
    lost_elsewhere: u64,
    failures: BTreeMap<String, u64>,
    leavers: usize,
    /// Events received on each of the two surviving nodes.
    #[serde(rename = "heard")]
    offline_events: Vec<OfflineEvents>,
    /// Shard leases lost on the surviving nodes, from the kill until all devices reconnected.
    /// `elections` covers the same period.
    leases_lost: f64,
    elections: f64,
    /// CPU of each of the other nodes from the kill until all were back, and memory after it.
    cpu_seconds: Vec<f64>,
    resident_mib: Vec<f64>,
}

/// Offline events and wills that a subscriber received.
#[derive(Clone, Debug, Default, Serialize)]
struct OfflineEvents {
    /// Offline events and wills of devices that came back or never left.
    false_offline: u64,
    false_wills: u64,
    /// Events for devices that stayed away, including duplicates.
    leavers_offline: u64,
    leavers_wills: u64,
    /// The first few unexpected events.
    examples: Vec<String>,
}

/// Measures and prints.
pub(super) async fn run(args: ReconnectArgs) -> Result<()> {
    // The two surviving nodes take over the devices of the killed node.
    limits::check(NODES * args.devices, args.devices * 3 / 2)?;
    let folder = WorkDir::new(&args.common)?;
    let load_before = load_average()?;
    let mut nodes = Nodes::start(&Plan {
        umbel: &args.common.umbel,
        folder: &folder.subdir("nodes")?,
        nodes: NODES,
        gateways: 0,
        shards: args.shards,
        huge_pages: false,
    })
    .await?;

    let keep_alive = Span::seconds(args.keep_alive);
    let mut shape = idle_shape(
        NODES * args.devices,
        NODES as f64 * args.connect_rate,
        keep_alive,
    )?;
    shape.session.will = Some(format!("{WILLS}/{{device}}"));
    let benchmark = async |nodes: &mut Nodes, controller: &mut RunController| {
        measure(nodes, controller, &args).await
    };
    let (mut report, fleet) = run_with_fleet(&mut nodes, 0..NODES, shape, benchmark).await?;
    report.failures = fleet.failures;

    nodes.kill_all()?;
    print(&report);
    write_report(&args.common, load_before, report)
}

async fn measure(
    nodes: &mut Nodes,
    controller: &mut RunController,
    args: &ReconnectArgs,
) -> Result<ReconnectReport> {
    let leavers = connect_leavers(nodes, args.leavers).await?;
    let mut listeners = JoinSet::new();
    let mut offline_events = Vec::new();
    for n in 1..NODES {
        let tally = Arc::<Mutex<OfflineEvents>>::default();
        offline_events.push(Arc::clone(&tally));
        listeners.spawn(count_offline_events(listener(nodes, n).await?, tally));
    }
    sleep(Duration::from_secs(5)).await;

    controller.begin_phase("node killed").await?;
    let cost = kill_and_measure(nodes, args, controller).await?;
    let phase = controller.end_phase().await?;
    drop(leavers);
    if let Some(result) = listeners.try_join_next() {
        result?.context("a listener was cut off")?;
    }

    let usages = nodes.usage()?;
    // Copy the counts before stopping the devices, which causes more events.
    let snapshot = |tally: &Arc<Mutex<OfflineEvents>>| {
        let tally = tally.lock().expect("the lock is not poisoned");
        tally.clone()
    };
    let offline_events = offline_events.iter().map(snapshot).collect();

    let lost = phase.lost_by_server.get(&0).copied().unwrap_or_default();
    let latencies = phase
        .latencies
        .get(&Latency::Reconnect)
        .copied()
        .unwrap_or_default();
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a few seconds"
    )]
    let if_all_back = |millis: f64| (latencies.count >= lost).then_some(millis as u64);
    Ok(ReconnectReport {
        devices_per_node: args.devices,
        lost,
        reconnected: latencies.count,
        reconnect_p50_ms: if_all_back(latencies.p50_ms),
        reconnect_p99_ms: if_all_back(latencies.p99_ms),
        reconnect_max_ms: if_all_back(latencies.max_ms),
        lost_elsewhere: phase.count(Count::ConnectionsLost) - lost,
        failures: BTreeMap::new(),
        leavers: args.leavers,
        offline_events,
        leases_lost: cost.leases_lost,
        elections: cost.elections,
        cpu_seconds: cost.cpu_seconds,
        resident_mib: usages
            .iter()
            .map(|usage| usage.resident as f64 / MIB)
            .collect(),
    })
}

/// Cost on the surviving nodes until all devices reconnected.
struct Cost {
    cpu_seconds: Vec<f64>,
    leases_lost: f64,
    elections: f64,
}

/// Kills the first node, waits for its devices to reconnect, then waits for late offline events.
async fn kill_and_measure(
    nodes: &mut Nodes,
    args: &ReconnectArgs,
    controller: &mut RunController,
) -> Result<Cost> {
    let devices = args.devices as u64;
    let lost_before = controller.count(Count::ConnectionsLost);
    let killed_at = Instant::now();
    nodes.kill(0)?;
    let usage_before = nodes.usage()?;
    let leases_lost_before = nodes.counter(LEASES_LOST).await?;
    let elections = nodes.counter(ELECTIONS).await?;
    println!("killed a node with {} devices", args.devices);

    let timeout = Duration::from_secs(args.back_within);
    // Devices that miss this timeout count as missing.
    let all_reconnected = controller
        .wait_until(timeout, |second| {
            second.count(Count::ConnectionsLost) >= lost_before + devices
                && second.count(Count::Connected) >= NODES as u64 * devices
        })
        .await?;
    let usage_after = nodes.usage()?;
    let leases_lost = nodes.counter(LEASES_LOST).await? - leases_lost_before;
    let elections = nodes.counter(ELECTIONS).await? - elections;

    println!("all back: {all_reconnected}; listening for what should not come");
    let quiet_period = Duration::from_secs(args.grace + args.listen_seconds);
    sleep(quiet_period.saturating_sub(killed_at.elapsed())).await;
    sleep(Duration::from_secs(args.listen_seconds)).await;

    let usages = usage_before.iter().zip(&usage_after);
    Ok(Cost {
        cpu_seconds: usages
            .map(|(usage_before, usage_after)| {
                usage_after
                    .cpu
                    .saturating_sub(usage_before.cpu)
                    .as_secs_f64()
            })
            .collect(),
        leases_lost,
        elections,
    })
}

fn print(report: &ReconnectReport) {
    let format_seconds = |millis: Option<u64>| {
        millis.map_or_else(
            || "never".to_owned(),
            |millis| format!("{:.2} s", millis as f64 / 1000.0),
        )
    };

    println!(
        "{} of {} devices of the dead node back (lost: {}): 50 % after {}, 99 % after {}, 100 % after {}",
        report.reconnected,
        report.devices_per_node,
        report.lost,
        format_seconds(report.reconnect_p50_ms),
        format_seconds(report.reconnect_p99_ms),
        format_seconds(report.reconnect_max_ms),
    );
    println!(
        "devices of other nodes that lost their connection: {}",
        report.lost_elsewhere
    );

    for (n, events) in report.offline_events.iter().enumerate() {
        println!(
            "node {}: {} false offline, {} false wills; of {} that stayed away {} offline, {} wills {:?}",
            n + 1,
            events.false_offline,
            events.false_wills,
            report.leavers,
            events.leavers_offline,
            events.leavers_wills,
            events.examples,
        );
    }

    println!(
        "other nodes until all were back: {} leases lost, {} elections",
        report.leases_lost, report.elections
    );
    println!(
        "other nodes: CPU until all were back {:.1?} s, resident after it {:.0?} MiB",
        report.cpu_seconds, report.resident_mib
    );
    for (text, count) in &report.failures {
        println!("{count} × {text}");
    }
}

fn any_port() -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, 0))
}

/// Devices on the node that is killed which do not come back.
async fn connect_leavers(nodes: &Nodes, count: usize) -> Result<Vec<Client>> {
    let mut clients = Vec::with_capacity(count);
    for n in 0..count {
        let id = format!("leaver-{n:05}");
        let will = LastWill::new(format!("{WILLS}/{id}"), "gone", QoS::AtLeastOnce, false);
        let keep_alive = Duration::from_mins(5);
        let target = nodes.target(0)?;
        clients.push(
            Client::connect_with_will(&target, any_port(), &id, keep_alive, Some(will)).await?,
        );
    }
    Ok(clients)
}

async fn listener(nodes: &Nodes, node_index: usize) -> Result<Client> {
    let id = format!("listener-{node_index}");
    let keep_alive = Duration::from_mins(20);
    let mut client =
        Client::connect(&nodes.target(node_index)?, any_port(), &id, keep_alive).await?;
    client.subscribe(&format!("{PRESENCE}/+")).await?;
    client.subscribe(&format!("{WILLS}/+")).await?;
    Ok(client)
}

/// Counts events. Returns only if the connection fails.
async fn count_offline_events(mut client: Client, events: Arc<Mutex<OfflineEvents>>) -> Result<()> {
    loop {
        let Packet::Publish(message) = client.next().await? else {
            continue;
        };
        if message.qos == QoS::AtLeastOnce {
            client.acknowledge(message.pkid).await?;
        }

        let is_offline = message.topic.starts_with(PRESENCE);
        let is_leaver = message.topic.contains("/leaver-");
        let mut events = events.lock().expect("the lock is not poisoned");
        *match (is_offline, is_leaver) {
            (true, true) => &mut events.leavers_offline,
            (true, false) => &mut events.false_offline,
            (false, true) => &mut events.leavers_wills,
            (false, false) => &mut events.false_wills,
        } += 1;

        if !is_leaver && events.examples.len() < 5 {
            let text = String::from_utf8_lossy(&message.payload);
            events.examples.push(format!("{} {text}", message.topic));
        }
    }
}
