//! Measures how fast connected devices receive and report a new configuration version without a
//! rate limit, and the heartbeat latency of other devices before and during the change.

use std::{
    net::{Ipv4Addr, SocketAddr},
    num::NonZeroUsize,
    time::Duration,
};

use anyhow::Result;
use clap::Args;
use rumqttc::mqttbytes::{
    QoS,
    v4::{Packet, Publish},
};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::{
    CommonArgs, WorkDir,
    api::Api,
    load_average,
    nodes::{Nodes, Plan},
    reconnect::{DeviceProcess, states},
    write_report,
};
use crate::{
    client::{Client, RESPONSE_TIMEOUT},
    limits,
    sample::{Latencies, Summary},
};

const NODES: usize = 3;
/// Maximum connections per process, which may open 20,000 files. Larger fleets use gateways.
const CONNECTIONS_PER_PROCESS_MAX: usize = 17_000;
/// Delay between a heartbeat's response and the next heartbeat.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(10);
/// An update after which a shadow publishes its delta, if it has one.
const NO_CHANGE: &[u8] = br#"{"state":{"reported":{}}}"#;
const RETRY_AFTER: Duration = Duration::from_secs(1);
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
    let nodes = Nodes::start_with(&plan, &settings).await?;

    let mut fleets = connect(&nodes, processes, &args).await?;
    println!("{devices} devices are connected; at rest");
    let idle = async {
        sleep(Duration::from_secs(args.rest_seconds)).await;
        Ok(())
    };
    let at_rest = time_with_heartbeats(&nodes, idle).await?.1;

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

        let (seconds, heartbeats) = time_with_heartbeats(&nodes, propagation).await?;
        let per_second = devices as f64 / seconds;
        println!("  all have reported it after {seconds:.1} s: {per_second:.0} devices/s");
        versions.push(VersionResult {
            seconds,
            per_second,
            heartbeats,
        });
    }

    let connections_lost = states(&mut fleets)
        .await?
        .iter()
        .map(|state| state.lost)
        .sum();
    println!("{connections_lost} connections were lost");
    nodes.kill_all()?;
    write_report(
        &args.common,
        load_before,
        ConfigureReport {
            devices,
            at_rest,
            versions,
            connections_lost,
        },
    )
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

/// Spreads the devices over the last nodes.
async fn connect(
    nodes: &Nodes,
    processes: usize,
    args: &ConfigureArgs,
) -> Result<Vec<DeviceProcess>> {
    let devices = args.devices.get();
    let rate = args.connect_rate.get() as f64;
    let devices_in_process = |n: usize| (n..devices).step_by(processes).len();
    let arguments = [
        format!("--connect-rate={}", rate / processes as f64),
        "--keep-alive=300".to_owned(),
        "--follow".to_owned(),
    ];

    let fleets = (0..processes).map(|n| {
        DeviceProcess::spawn(
            nodes,
            nodes.count() - 1 - n,
            devices_in_process(n),
            &arguments,
        )
    });
    let mut fleets: Vec<_> = fleets.collect::<Result<_>>()?;

    let timeout = Duration::from_secs_f64(devices as f64 / rate) * 4 + RESPONSE_TIMEOUT;
    for (n, fleet) in fleets.iter_mut().enumerate() {
        fleet
            .wait_connected(devices_in_process(n) as u64, timeout)
            .await?;
    }
    Ok(fleets)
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

/// Subscribes to configuration changes. A reconnected device may have missed a delta or lost its
/// report, so it requests the delta.
pub(super) async fn subscribe_to_configuration(
    client: &mut Client,
    id: &str,
    is_reconnect: bool,
) -> Result<()> {
    let update_topic = format!("$aws/things/{id}/shadow/name/config/update");
    for suffix in ["rejected", "delta"] {
        client
            .subscribe(&format!("{update_topic}/{suffix}"))
            .await?;
    }
    if is_reconnect {
        client
            .publish(&update_topic, QoS::AtLeastOnce, NO_CHANGE)
            .await?;
    }
    Ok(())
}

/// Reports a delta as applied. After a rejection, requests the delta again.
pub(super) async fn report(client: &mut Client, delta: &Publish) -> Result<()> {
    if delta.qos != QoS::AtMostOnce {
        client.acknowledge(delta.pkid).await?;
    }

    if let Some(topic) = delta.topic.strip_suffix("/rejected") {
        sleep(RETRY_AFTER).await;
        client.publish(topic, QoS::AtLeastOnce, NO_CHANGE).await?;
    }

    if let Some(topic) = delta.topic.strip_suffix("/delta") {
        let delta: Value = serde_json::from_slice(&delta.payload)?;
        let reported = json!({"state": {"reported": delta.get("state")}}).to_string();
        client
            .publish(topic, QoS::AtLeastOnce, reported.as_bytes())
            .await?;
    }
    Ok(())
}
