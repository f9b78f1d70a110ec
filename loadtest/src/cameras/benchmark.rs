//! Measures the cost of uploads: the node's memory and disk usage, and the latency of other clients
//! with and without uploads.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    process::Command,
    sync::atomic::Ordering::Relaxed,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use rumqttc::mqttbytes::{QoS, v4::Packet};
use serde::Serialize;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};
use umbel_testbed::{Process, usage};

use super::{CamerasArgs, Endpoints};
use crate::{
    client::{Client, RESPONSE_TIMEOUT, Target},
    cluster::WorkDir,
    programs::sibling_program,
};

const DURATION: Duration = Duration::from_mins(3);
const CONNECT_TIMEOUT: Duration = Duration::from_mins(5);
/// Interval between the messages of a latency probe.
const PROBE_INTERVAL: Duration = Duration::from_millis(10);
/// Number of intervals into which the run is split, to show whether memory and disk usage keep
/// growing.
const PARTS: u32 = 3;

#[derive(Serialize)]
struct Report {
    cameras: usize,
    recordings: usize,
    failures: usize,
    cores: f64,
    /// Peak in each interval.
    resident_mb: Vec<u64>,
    media_mb: Vec<u64>,
    #[serde(rename = "without")]
    baseline: Latencies,
    #[serde(rename = "with")]
    under_load: Latencies,
}

/// Median and 99th percentile, in milliseconds.
#[derive(Serialize)]
struct Latencies {
    /// From a publish to its subscriber.
    message_ms: [f64; 2],
    /// From the update of a shadow to its acceptance, which waits for the disk.
    shadow_ms: [f64; 2],
}

pub(super) async fn run(args: &CamerasArgs) -> Result<()> {
    let folder = WorkDir::at(None)?;
    let node_dir = folder.subdir("cameras")?;
    let mut command = Command::new(sibling_program("umbel", args.umbel.as_deref())?);
    command
        .args(["dev", "--profile", "hive-cam", "--any-port", "--data"])
        .arg(node_dir.join("data"));
    command.env("UMBEL__MEDIA__KEEP", format!("{}s", args.keep.as_secs()));
    let node = Process::start(&node_dir, command)?;

    let fleet = args.fleet(&Endpoints::from_ports(&node.ports()?)?)?;
    let mqtt = node.at("mqtt")?;
    fleet.is_active.store(false, Relaxed);
    let _cameras = fleet.spawn_all();
    let started_at = Instant::now();
    while fleet.connects.load(Relaxed) < fleet.cameras {
        ensure!(
            started_at.elapsed() < CONNECT_TIMEOUT,
            "the cameras did not all connect"
        );
        sleep(PROBE_INTERVAL).await;
    }

    let duration = args.duration.unwrap_or(DURATION);
    let baseline = measure_latencies(mqtt, duration / PARTS).await?;

    let usage_before = usage(node.id())?;
    fleet.is_active.store(true, Relaxed);
    let media_dir = node_dir.join("data/state/media");
    let (under_load, peaks) = tokio::try_join!(
        measure_latencies(mqtt, duration),
        peaks(node.id(), &media_dir, duration)
    )?;
    let (resident_mb, media_mb) = peaks.into_iter().unzip();

    let report = Report {
        cameras: fleet.cameras,
        recordings: fleet.recordings.load(Relaxed),
        failures: fleet.failures.load(Relaxed),
        cores: usage(node.id())?
            .cpu
            .saturating_sub(usage_before.cpu)
            .div_duration_f64(duration),
        resident_mb,
        media_mb,
        baseline,
        under_load,
    };

    report.print();
    if let Some(path) = &args.json {
        fs::write(path, serde_json::to_vec_pretty(&report)?)
            .with_context(|| path.display().to_string())?;
    }
    ensure!(
        report.failures == 0,
        "{} connections or uploads failed",
        report.failures
    );
    Ok(())
}

impl Report {
    fn print(&self) {
        let Self {
            cameras,
            recordings,
            cores,
            resident_mb,
            media_mb,
            baseline,
            under_load,
            ..
        } = self;

        println!(
            "{cameras} cameras uploaded {recordings} recordings; the node took {cores:.2} cores"
        );
        println!(
            "most in each third of the run: memory {resident_mb:?} MB, media on disk {media_mb:?} MB"
        );

        for (label, baseline, under_load) in [
            (
                "a message of others",
                baseline.message_ms,
                under_load.message_ms,
            ),
            ("a shadow update", baseline.shadow_ms, under_load.shadow_ms),
        ] {
            for (percentile, (baseline, under_load)) in ["p50", "p99"]
                .iter()
                .zip(baseline.into_iter().zip(under_load))
            {
                let increase = (under_load / baseline - 1.0) * 100.0;
                println!(
                    "{label}, {percentile}: {baseline:.2} ms without uploads, {under_load:.2} ms with ({increase:+.0} %)"
                );
            }
        }
    }
}

/// Returns the peak memory and media size of each interval, in megabytes.
async fn peaks(pid: u32, media_dir: &Path, duration: Duration) -> Result<Vec<(u64, u64)>> {
    let mut peaks = Vec::new();
    for _ in 0..PARTS {
        let end = Instant::now() + duration / PARTS;
        let mut peak = (0, 0);
        while Instant::now() < end {
            sleep(Duration::from_secs(1).min(duration / PARTS)).await;
            peak = (
                usage(pid)?.resident.max(peak.0),
                directory_size(media_dir).max(peak.1),
            );
        }
        peaks.push((peak.0 / 1_000_000, peak.1 / 1_000_000));
    }
    Ok(peaks)
}

/// Returns the size of a directory tree. Tolerates concurrent changes.
fn directory_size(folder: &Path) -> u64 {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => directory_size(&entry.path()),
        metadata => metadata.map_or(0, |metadata| metadata.len()),
    });
    sizes.sum()
}

async fn measure_latencies(mqtt: SocketAddr, duration: Duration) -> Result<Latencies> {
    let update_topic = "$aws/things/probe/shadow/update";
    let accepted_topic = format!("{update_topic}/accepted");
    let (message_ms, shadow_ms) = tokio::try_join!(
        Box::pin(probe(
            mqtt,
            "listener",
            "probe/echo",
            "probe/echo",
            duration
        )),
        Box::pin(probe(
            mqtt,
            "probe",
            update_topic,
            &accepted_topic,
            duration
        )),
    )?;
    Ok(Latencies {
        message_ms,
        shadow_ms,
    })
}

/// Repeatedly publishes to `request_topic` and measures the time until a message arrives on
/// `response_topic`.
async fn probe(
    address: SocketAddr,
    id: &str,
    request_topic: &str,
    response_topic: &str,
    duration: Duration,
) -> Result<[f64; 2]> {
    let target = Target { address, tls: None };
    let source = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let mut client = Client::connect(&target, source, id, RESPONSE_TIMEOUT).await?;
    client.subscribe(response_topic).await?;

    let end = Instant::now() + duration;
    let mut ticks = interval(PROBE_INTERVAL);
    let mut samples = Vec::new();
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);

    while ticks.tick().await < end {
        let sent_at = Instant::now();
        let body = format!(r#"{{"state":{{"reported":{{"n":{}}}}}}}"#, samples.len());
        client
            .publish(request_topic, QoS::AtLeastOnce, body.as_bytes())
            .await?;

        let message = loop {
            if let Packet::Publish(message) = timeout(RESPONSE_TIMEOUT, client.next())
                .await
                .context(response_topic.to_owned())??
            {
                break message;
            }
        };
        samples.push(sent_at.elapsed());
        if message.qos == QoS::AtLeastOnce {
            client.acknowledge(message.pkid).await?;
        }
    }

    samples.sort_unstable();
    Ok([50, 99].map(|percentile| {
        samples
            .get(samples.len() * percentile / 100)
            .map_or(0.0, |latency| latency.as_secs_f64() * 1000.0)
    }))
}
