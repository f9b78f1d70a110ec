//! Fuzzing campaign: many connections send malformed packets, and a well-behaved client must be
//! unaffected.
//!
//! Valid MQTT 3.1.1 and 5 packets of every type are mutated. Each connection sends a few, before or
//! after a CONNECT, half-closes, and reads to EOF, so the node has processed every packet that is
//! counted. The report compares the packets sent with the node's count of malformed ones.

mod neighbour;
mod packets;

use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    process::ExitCode,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use rand::{RngExt, rngs::StdRng};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream},
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};
use umbel_testbed::{
    Endpoints, Launcher, Process,
    http::{self, metric},
    single_node_config, usage,
};

use self::{
    neighbour::EchoClient,
    packets::{Version, connect, mutated_connect, mutated_packet},
};
use crate::seeds::{RngPurpose, seeded_rng};

/// Time that a connection may stay open after the half-close. Longer indicates a leak.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for the connection gauge to drop to the well-behaved client alone.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum mutated packets per connection. The first malformed one closes it.
const BURST_MAX: usize = 4;

/// Options of the malformed-packet test.
#[derive(Args)]
pub(crate) struct Options {
    /// Path of the umbel binary.
    #[arg(long, default_value = "target/release/umbel")]
    umbel: PathBuf,
    /// Number of malformed packets to send.
    #[arg(long, default_value_t = 1_000_000)]
    packets: u64,
    /// Seed for all random choices. Default: a random seed, which is printed.
    #[arg(long)]
    seed: Option<u64>,
    /// Number of concurrent connections.
    #[arg(long, default_value_t = 32)]
    connections: u16,
    /// Maximum growth of the node's memory after the first 10% of the run, in MiB.
    #[arg(long, default_value_t = 64)]
    growth_max: u64,
}

/// Counters shared by all senders.
#[derive(Default)]
struct Counts {
    sent_packets: AtomicU64,
    connections: AtomicU64,
    /// Connections that the node left open.
    stuck_connections: AtomicU64,
}

/// `umbel-chaos rubbish`
pub(crate) async fn run(options: Options) -> Result<ExitCode> {
    let seed = options.seed.unwrap_or_else(|| rand::rng().random());
    println!(
        "rubbish: --seed {seed} --packets {} --connections {}",
        options.packets, options.connections
    );

    let folder = tempfile::Builder::new().prefix("umbel-chaos-").tempdir()?;
    let config = single_node_config(&folder.path().join("data"));
    let node = Launcher::new(&options.umbel, folder.path(), &config)?.start()?;

    let verdict = campaign(&options, seed, node, folder.path().join("node.log")).await;
    match verdict {
        Ok(()) => {
            println!("rubbish: passed");
            Ok(ExitCode::SUCCESS)
        },
        Err(error) => {
            println!(
                "rubbish: FAILED with --seed {seed}: {error:#}; files in {}",
                folder.keep().display()
            );
            Ok(ExitCode::FAILURE)
        },
    }
}

async fn campaign(options: &Options, seed: u64, mut node: Process, log: PathBuf) -> Result<()> {
    let started_at = Instant::now();
    let endpoints: Endpoints = node.ports()?;
    let counts = Arc::new(Counts::default());
    let (stop, stopping) = watch::channel(false);
    let echo_client = tokio::spawn(EchoClient::connect(endpoints.mqtt).await?.run(stopping));

    // The first tenth warms up caches and pools. Memory growth is measured after it.
    send_mutated_packets(options, seed, options.packets / 10, endpoints.mqtt, &counts).await?;
    let kib_before = usage(node.id())?.resident / 1024;
    let remaining_packets = options.packets - options.packets / 10;
    send_mutated_packets(
        options,
        seed.wrapping_add(1),
        remaining_packets,
        endpoints.mqtt,
        &counts,
    )
    .await?;
    let kib_after = usage(node.id())?.resident / 1024;

    ensure!(
        !echo_client.is_finished(),
        "the neighbour was cut off: {:?}",
        echo_client.await
    );
    let open_connections = wait_for_connections_to_close(endpoints.http).await?;
    stop.send_replace(true);
    let echoes = echo_client.await??;

    let metrics_text = http::get(endpoints.http, "/metrics").await?.text();
    let malformed = metric(&metrics_text, "umbel_mqtt_malformed_total", "");
    println!(
        "sent {} packets in {} connections within {} s; the node counted {malformed} as malformed",
        counts.sent_packets.load(Ordering::Relaxed),
        counts.connections.load(Ordering::Relaxed),
        started_at.elapsed().as_secs(),
    );
    println!("neighbour: {echoes} messages there and back; connections left: {open_connections}");
    println!(
        "resident: {kib_before} KiB after a tenth, {kib_after} KiB at the end, with {} clients, {} sessions and {} retained \
         messages that the rubbish left behind",
        metric(&metrics_text, "umbel_fleet_clients", ""),
        metric(&metrics_text, "umbel_mqtt_sessions", ""),
        metric(&metrics_text, "umbel_mqtt_retained_messages", ""),
    );

    if let Some(status) = node.exit_status()? {
        anyhow::bail!("the node ended with {status}");
    }
    let log = fs::read_to_string(log)?;
    ensure!(
        !log.contains("panicked"),
        "something panicked; see node.log"
    );
    let stuck_connections = counts.stuck_connections.load(Ordering::Relaxed);
    ensure!(
        stuck_connections == 0,
        "{stuck_connections} connections stayed open"
    );
    ensure!(
        open_connections <= 1.0,
        "{open_connections} connections are left, one was expected"
    );

    ensure!(
        malformed > 0.0,
        "nothing was malformed: the campaign is void"
    );
    ensure!(
        echoes > 0,
        "the neighbour heard nothing: the campaign is void"
    );
    ensure!(
        kib_after.saturating_sub(kib_before) < options.growth_max << 10,
        "memory grew from {kib_before} to {kib_after} KiB"
    );
    node.kill()
}

/// Sends `packet_count` mutated packets.
async fn send_mutated_packets(
    options: &Options,
    seed: u64,
    packet_count: u64,
    broker: SocketAddr,
    counts: &Arc<Counts>,
) -> Result<()> {
    let sent_target = counts.sent_packets.load(Ordering::Relaxed) + packet_count;
    let mut senders = JoinSet::new();
    for n in 0..options.connections {
        let counts = Arc::clone(counts);
        let rng = seeded_rng(seed, RngPurpose::Worker(n));
        senders.spawn(async move { send(n, rng, broker, sent_target, &counts).await });
    }
    while let Some(sender) = senders.join_next().await {
        sender??;
    }
    Ok(())
}

async fn send(
    index: u16,
    mut rng: StdRng,
    broker: SocketAddr,
    sent_target: u64,
    counts: &Counts,
) -> Result<()> {
    while counts.sent_packets.load(Ordering::Relaxed) < sent_target {
        let (bytes, packet_count) = generate_input(index, &mut rng);
        let stream = open_socket(broker, &mut rng)
            .await
            .context("the node takes no connections")?;
        let result = timeout(CLOSE_TIMEOUT, send_and_drain(stream, &bytes)).await;

        if result.is_err() {
            counts.stuck_connections.fetch_add(1, Ordering::Relaxed);
        }
        counts
            .sent_packets
            .fetch_add(packet_count, Ordering::Relaxed);
        counts.connections.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}

/// Connects from a random loopback address, to avoid exhausting the ports of one.
async fn open_socket(broker: SocketAddr, rng: &mut StdRng) -> io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    let source = Ipv4Addr::new(127, 1, rng.random(), rng.random_range(1..255));
    socket.bind(SocketAddr::from((source, 0)))?;
    socket.connect(broker).await
}

/// Returns the bytes for one connection and the number of mutated packets in them.
fn generate_input(index: u16, rng: &mut StdRng) -> (Vec<u8>, u64) {
    let version = if rng.random() {
        Version::V4
    } else {
        Version::V5
    };
    // Half of the connections send no valid CONNECT. That creates no session, and models
    // unauthenticated clients.
    if rng.random() {
        return (mutated_connect(version, rng), 1);
    }

    let mut bytes = connect(version, &format!("rubbish-{index}"));
    let packet_count = rng.random_range(1..=BURST_MAX);
    for _ in 0..packet_count {
        bytes.extend(mutated_packet(version, rng));
    }
    (bytes, packet_count as u64)
}

/// Sends the bytes, half-closes, and reads to EOF. The node may close early.
async fn send_and_drain(mut stream: TcpStream, bytes: &[u8]) {
    if stream.write_all(bytes).await.is_ok() {
        // Fails if the node has already closed the connection.
        drop(stream.shutdown().await);
    }
    let mut buffer = [0; 512];
    while matches!(stream.read(&mut buffer).await, Ok(1..)) {}
}

/// Returns the connection gauge once only the well-behaved client is left, or on timeout.
async fn wait_for_connections_to_close(api: SocketAddr) -> Result<f64> {
    let started_at = Instant::now();
    loop {
        let metrics_text = http::get(api, "/metrics").await?.text();
        let open_connections = metric(&metrics_text, "umbel_mqtt_connections", "");
        if open_connections <= 1.0 || started_at.elapsed() > SETTLE_TIMEOUT {
            return Ok(open_connections);
        }
        sleep(Duration::from_millis(100)).await;
    }
}
