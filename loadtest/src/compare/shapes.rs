//! Runs load shapes against each broker and computes the cost per operation.

use std::path::Path;

use anyhow::{Result, ensure};

use super::{brokers::Peer, certificates::Certificates, running::Broker, table::Measures};
use crate::{
    assignment::Server,
    measure::{Count, Latency},
    run::{LoadTest, Report, name},
    shape::{Shape, Via},
};

/// With fewer devices, allocator and garbage collector noise is as large as the memory of the
/// connections.
const MEMORY_DEVICES_MIN: u32 = 5000;

/// Adapts a shape so that every broker supports it, or fails.
pub(super) fn make_portable(mut shape: Shape) -> Result<Shape> {
    ensure!(
        shape.shadow.is_none() && shape.http.is_none(),
        "shadows and HTTP are not compared: not every broker has them, or they are set up differently"
    );
    if let Some(desired) = &mut shape.desired {
        desired.via = Via::Topics;
    }
    shape.check()?;
    Ok(shape)
}

/// Runs a shape against a fresh broker.
pub(super) async fn run_shape(
    shape: &Shape,
    peer: Peer,
    program: &Path,
    tls: Option<&Certificates>,
) -> Result<Measures> {
    let broker = Broker::start(peer, program, tls).await?;
    let load_test = LoadTest {
        shape: shape.clone(),
        server: Server {
            addresses: vec![broker.address],
            in_memory: Vec::new(),
            http: None,
            tls: tls.map(Certificates::device_tls),
            username: None,
            password: None,
        },
        prefix: "load-".to_owned(),
        pids: broker.pids()?,
        connect_timeout: None,
        control: None,
    };

    let result = load_test.run(&mut None).await;
    broker.stop().await?;
    let (report, _) = result?;
    if let Some(reason) = report.invalid_reason() {
        eprintln!("{reason}");
    }
    Ok(measures(&report))
}

/// Extracts the values to compare: the cost per operation, then the client-side results.
fn measures(report: &Report) -> Measures {
    let mut measures = Vec::new();
    let count = |count| report.counts.get(&count).copied().unwrap_or_default() as f64;
    let sample_count = |latency| {
        report
            .latencies
            .get(&latency)
            .map_or(0, |summary| summary.count) as f64
    };

    if let (Some(total_usage), Some(connect_usage)) = (&report.server, &report.server_connecting) {
        let devices = f64::from(report.devices);
        let micros_per_operation =
            |seconds: f64, operations: f64| seconds * 1e6 / operations.max(1.0);
        measures.push((
            "CPU a connect, µs".to_owned(),
            micros_per_operation(connect_usage.cpu_seconds, devices),
        ));
        if report.devices >= MEMORY_DEVICES_MIN {
            measures.push((
                "memory a device, bytes".to_owned(),
                total_usage.resident_bytes as f64 / devices,
            ));
        }

        // Attribute the CPU time to the dominant operation.
        let operations = [
            ("message delivered", count(Count::Received)),
            ("change followed", count(Count::Followed)),
            ("reconnect", sample_count(Latency::Reconnect)),
            ("heartbeat", sample_count(Latency::Ping)),
        ];
        let operation = operations.iter().find(|(_, operations)| *operations > 0.0);
        if let Some((operation, operations)) = operation {
            let cpu_seconds = total_usage.cpu_seconds - connect_usage.cpu_seconds;
            measures.push((
                format!("CPU a {operation}, µs"),
                micros_per_operation(cpu_seconds, *operations),
            ));
        }
    }

    // A broker without resumption pays for full handshakes, which its CPU cost alone would not
    // reveal.
    if report.shape.tls.required && report.shape.tls.resume {
        measures.push(("sessions resumed".to_owned(), count(Count::Resumed)));
    }
    for (latency, summary) in &report.latencies {
        if *latency != Latency::Send {
            let name = name(latency);
            measures.push((format!("{name}, 50 %, ms"), summary.p50_ms));
            measures.push((format!("{name}, 99 %, ms"), summary.p99_ms));
        }
    }

    for failure in [
        Count::Lost,
        Count::Dropped,
        Count::Unanswered,
        Count::ConnectsFailed,
        Count::ConnectionsLost,
        Count::FalselyOffline,
        Count::StillOnline,
        Count::LeftBehind,
    ] {
        if count(failure) > 0.0 {
            measures.push((name(&failure).replace('_', " "), count(failure)));
        }
    }
    measures
}
