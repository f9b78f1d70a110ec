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
    without: Latencies,
    with: Latencies,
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
    let home = folder.subdir("cameras")?;
    let mut command = Command::new(sibling_program("umbel", args.umbel.as_deref())?);
    command
        .args(["dev", "--profile", "hive-cam", "--any-port", "--data"])
        .arg(home.join("data"));
    command.env("UMBEL__MEDIA__KEEP", format!("{}s", args.keep.as_secs()));
    let node = Process::start(&home, command)?;
    let (fleet, mqtt) = (
        args.fleet(&Endpoints::from_ports(&node.ports()?)?)?,
        node.at("mqtt")?,
    );
    fleet.is_active.store(false, Relaxed);
    let (_playing, began) = (fleet.spawn_all(), Instant::now());
    while fleet.connects.load(Relaxed) < fleet.cameras {
        ensure!(
            began.elapsed() < CONNECT_TIMEOUT,
            "the cameras did not all connect"
        );
        sleep(PROBE_INTERVAL).await;
    }
    let duration = args.duration.unwrap_or(DURATION);
    let without = latencies(mqtt, duration / PARTS).await?;
    let before = usage(node.id())?;
    fleet.is_active.store(true, Relaxed);
    let media = home.join("data/state/media");
    let (with, peaks) = tokio::try_join!(
        latencies(mqtt, duration),
        peaks(node.id(), &media, duration)
    )?;
    let (resident_mb, media_mb) = peaks.into_iter().unzip();
    let report = Report {
        cameras: fleet.cameras,
        recordings: fleet.recordings.load(Relaxed),
        failures: fleet.failures.load(Relaxed),
        cores: usage(node.id())?
            .cpu
            .saturating_sub(before.cpu)
            .div_duration_f64(duration),
        resident_mb,
        media_mb,
        without,
        with,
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
            without,
            with,
            ..
        } = self;
        println!(
            "{cameras} cameras uploaded {recordings} recordings; the node took {cores:.2} cores"
        );
        println!(
            "most in each third of the run: memory {resident_mb:?} MB, media on disk {media_mb:?} MB"
        );
        for (what, without, with) in [
            ("a message of others", without.message_ms, with.message_ms),
            ("a shadow update", without.shadow_ms, with.shadow_ms),
        ] {
            for (part, (without, with)) in ["p50", "p99"].iter().zip(without.into_iter().zip(with))
            {
                let more = (with / without - 1.0) * 100.0;
                println!(
                    "{what}, {part}: {without:.2} ms without uploads, {with:.2} ms with ({more:+.0} %)"
                );
            }
        }
    }
}

/// Returns the peak memory and media size of each interval, in megabytes.
async fn peaks(pid: u32, media: &Path, duration: Duration) -> Result<Vec<(u64, u64)>> {
    let mut peaks = Vec::new();
    for _ in 0..PARTS {
        let (end, mut peak) = (Instant::now() + duration / PARTS, (0, 0));
        while Instant::now() < end {
            sleep(Duration::from_secs(1).min(duration / PARTS)).await;
            peak = (
                usage(pid)?.resident.max(peak.0),
                directory_size(media).max(peak.1),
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
        Ok(found) if found.is_dir() => directory_size(&entry.path()),
        found => found.map_or(0, |found| found.len()),
    });
    sizes.sum()
}

async fn latencies(mqtt: SocketAddr, duration: Duration) -> Result<Latencies> {
    let shadow = "$aws/things/probe/shadow/update";
    let accepted = format!("{shadow}/accepted");
    let (message_ms, shadow_ms) = tokio::try_join!(
        Box::pin(probe(
            mqtt,
            "listener",
            ("probe/echo", "probe/echo"),
            duration
        )),
        Box::pin(probe(mqtt, "probe", (shadow, &accepted), duration)),
    )?;
    Ok(Latencies {
        message_ms,
        shadow_ms,
    })
}

/// Repeatedly publishes to `out` and measures the time until a message arrives on `back`.
async fn probe(
    address: SocketAddr,
    id: &str,
    (out, back): (&str, &str),
    duration: Duration,
) -> Result<[f64; 2]> {
    let (target, any) = (
        Target { address, tls: None },
        SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
    );
    let mut client = Client::connect(&target, any, id, RESPONSE_TIMEOUT).await?;
    client.subscribe(back).await?;
    let (end, mut ticks, mut all) = (
        Instant::now() + duration,
        interval(PROBE_INTERVAL),
        Vec::new(),
    );
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    while ticks.tick().await < end {
        let (began, body) = (
            Instant::now(),
            format!(r#"{{"state":{{"reported":{{"n":{}}}}}}}"#, all.len()),
        );
        client
            .publish(out, QoS::AtLeastOnce, body.as_bytes())
            .await?;
        let heard = loop {
            if let Packet::Publish(heard) = timeout(RESPONSE_TIMEOUT, client.next())
                .await
                .context(back.to_owned())??
            {
                break heard;
            }
        };
        all.push(began.elapsed());
        if heard.qos == QoS::AtLeastOnce {
            client.acknowledge(heard.pkid).await?;
        }
    }
    all.sort_unstable();
    Ok([50, 99].map(|part| {
        all.get(all.len() * part / 100)
            .map_or(0.0, |took| took.as_secs_f64() * 1000.0)
    }))
}
