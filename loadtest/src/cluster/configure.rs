//! Measures how fast connected devices receive and report a new configuration version without a
//! rate limit, and the heartbeat latency of other devices before and during the change.

use std::{
    net::{Ipv4Addr, SocketAddr},
    num::NonZeroUsize,
    time::Duration,
};

use anyhow::Result;
use clap::Args;
use rumqttc::mqttbytes::v4::Packet;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::{
    CommonArgs, WorkDir,
    api::Api,
    fleet::{idle_shape, run_with_fleet},
    load_average,
    nodes::{Nodes, Plan},
    write_report,
};
use crate::{
    client::{Client, RESPONSE_TIMEOUT},
    limits,
    measure::Count,
    sample::{Latencies, Summary},
    shape::Span,
};

const NODES: usize = 3;
/// Maximum connections per process, which may open 20,000 files. Larger fleets use gateways.
const CONNECTIONS_PER_PROCESS_MAX: usize = 17_000;
/// Delay between a heartbeat's response and the next heartbeat.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(10);
const KEEP_ALIVE: Span = Span::seconds(300);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// `umbel-loadtest cluster configure`
#[derive(Args)]
pub(crate) struct ConfigureArgs {
    /// Total number of connected devices.
    #[arg(long, default_value = "100000")]
    devices: NonZeroUsize,
    /// Number of shards.
    #[arg(long, default_value_t = 64)]
    shards: u16,
    /// Total number of connections opened per second.
    #[arg(long, default_value = "2000")]
    connect_rate: NonZeroUsize,
    /// `configurations.devices_per_second` of each node. 0 means unlimited.
    #[arg(long, default_value_t = 0)]
    devices_per_second: u32,
    /// Seconds for which to measure heartbeat latency before the first change.
    #[arg(long, default_value_t = 10)]
    rest_seconds: u64,
    /// Deliver the second version as a rollout, with one execution per device.
    #[arg(long)]
    rollout: bool,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Serialize)]
struct ConfigureReport {
    devices: usize,
    at_rest: Heartbeats,
    /// The first version makes the shadows, the second changes them.
    versions: Vec<VersionResult>,
    connections_lost: u64,
}

#[derive(Serialize)]
struct VersionResult {
    seconds: f64,
    #[serde(rename = "a_second")]
    per_second: f64,
    #[serde(rename = "meanwhile")]
    heartbeats: Heartbeats,
}

#[derive(Serialize)]
struct Heartbeats {
    mqtt: Summary,
    http: Summary,
}

/// Measures and prints.
pub(super) async fn run(args: ConfigureArgs) -> Result<()> {
    let folder = WorkDir::new(&args.common)?;
    let load_before = load_average()?;
    let devices = args.devices.get();
    let processes = devices.div_ceil(CONNECTIONS_PER_PROCESS_MAX).max(NODES);
    limits::check(devices, devices.div_ceil(processes))?;
    let gateways = if processes > NODES { processes } else { 0 };

    let plan = Plan {
        umbel: &args.common.umbel,
        folder: &folder.subdir("configure")?,
        nodes: NODES,
        gateways,
        shards: args.shards,
        huge_pages: false,
    };
    let settings = format!(
        "[configurations]\ndevices_per_second = {}\n",
        args.devices_per_second
    );
    let mut nodes = Nodes::start_with(&plan, &settings).await?;

    let mut shape = idle_shape(devices, args.connect_rate.get() as f64, KEEP_ALIVE)?;
    shape.session.applies_configuration = true;
    let servers = nodes.count() - processes..nodes.count();
    let benchmark = async |nodes: &mut Nodes, _: &mut _| measure(nodes, &args).await;
    let ((at_rest, versions), fleet) =
        run_with_fleet(&mut nodes, servers, shape, benchmark).await?;

    let connections_lost = fleet.count(Count::ConnectionsLost);
    println!("{connections_lost} connections were lost");
    nodes.kill_all()?;
    let report = ConfigureReport {
        devices,
        at_rest,
        versions,
        connections_lost,
    };
    write_report(&args.common, load_before, report)
}

async fn measure(nodes: &Nodes, args: &ConfigureArgs) -> Result<(Heartbeats, Vec<VersionResult>)> {
    let devices = args.devices.get();
    println!("{devices} devices are connected; at rest");
    let idle = async {
        sleep(Duration::from_secs(args.rest_seconds)).await;
        Ok(())
    };
    let at_rest = time_with_heartbeats(nodes, idle).await?.1;

    let mut api = Api::new(nodes.api(0)?);
    let mut versions = Vec::new();
    for minor in 0..2 {
        let version = format!("v1.{minor}");
        let body = json!({"interval": 30 + minor, "recognition": {"threshold": 0.85, "liveness": minor > 0}});
        let definition = json!({"spec": {"versions": {&version: body}}}).to_string();
        println!("{version}");

        let propagation = async {
            if args.rollout && minor > 0 {
                return roll_out(&mut api, &body, devices).await;
            }
            api.send("PUT", "configurations/all", &definition).await?;
            api.wait_for_count(&format!("config_version:{version}"), devices, POLL_INTERVAL)
                .await
        };

        let (seconds, heartbeats) = time_with_heartbeats(nodes, propagation).await?;
        let per_second = devices as f64 / seconds;
        println!("  all have reported it after {seconds:.1} s: {per_second:.0} devices/s");
        versions.push(VersionResult {
            seconds,
            per_second,
            heartbeats,
        });
    }

    Ok((at_rest, versions))
}

/// Rolls out v1.1 and waits until every execution has succeeded.
async fn roll_out(api: &mut Api, body: &Value, devices: usize) -> Result<()> {
    let patch = json!({"spec": {"active": "v1.0", "versions": {"v1.1": body}}});
    api.send("PATCH", "configurations/all", &patch.to_string())
        .await?;

    let action = json!({"configuration": {"name": "all", "version": "v1.1"}});
    let spec = json!({"targets": {"query": "config_version:v1.0"}, "action": action, "rate": "unlimited", "timeout": "10m", "expires": "10m"});
    api.send("PUT", "rollouts/all", &json!({"spec": spec}).to_string())
        .await?;

    loop {
        let status: Value =
            serde_json::from_slice(&api.send("GET", "rollouts/all/status", "").await?)?;
        if status.get("state") == Some(&json!("done"))
            && let Some(succeeded) = status.pointer("/counts/succeeded")
        {
            anyhow::ensure!(*succeeded == devices, "not all succeeded: {status}");
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the duration of `work` in seconds, and the heartbeat latencies of other devices during
/// it.
async fn time_with_heartbeats(
    nodes: &Nodes,
    work: impl Future<Output = Result<()>>,
) -> Result<(f64, Heartbeats)> {
    let last_node = nodes.count() - 1;
    let source = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let client = Client::connect(
        &nodes.target(last_node)?,
        source,
        "bystander",
        2 * RESPONSE_TIMEOUT,
    )
    .await?;

    let mut api = Api::new(nodes.api(last_node)?);
    // The first heartbeat needs a commit, so exclude it.
    api.send("POST", "devices/poller/heartbeat", "{}").await?;

    let mqtt_latency = Latencies::new();
    let http_latency = Latencies::new();
    let started_at = Instant::now();
    tokio::select! {
        done = work => done?,
        failed = send_heartbeats(client, &mqtt_latency, api, &http_latency) => failed?,
    }
    let mqtt_latency = mqtt_latency.summary();
    let http_latency = http_latency.summary();
    println!("  PINGREQ of another device: {mqtt_latency}\n  heartbeat over HTTP: {http_latency}");
    Ok((
        started_at.elapsed().as_secs_f64(),
        Heartbeats {
            mqtt: mqtt_latency,
            http: http_latency,
        },
    ))
}

async fn send_heartbeats(
    mut client: Client,
    mqtt_latency: &Latencies,
    mut api: Api,
    http_latency: &Latencies,
) -> Result<()> {
    loop {
        let sent_at = Instant::now();
        client.ping().await?;
        while timeout(RESPONSE_TIMEOUT, client.next()).await?? != Packet::PingResp {}
        mqtt_latency.record(sent_at.elapsed());
        let sent_at = Instant::now();
        api.send("POST", "devices/poller/heartbeat", "{}").await?;
        http_latency.record(sent_at.elapsed());
        sleep(HEARTBEAT_INTERVAL).await;
    }
}
