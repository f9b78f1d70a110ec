//! Benchmarks the inter-node link over loopback with TLS: idle cost, round-trip time, concurrent
//! requests, notifications and large bodies.
//!
//! `cargo bench -p umbel-cluster --bench link [-- --seconds 5]`. Both ends run in one process, and
//! the results include both.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use umbel_cluster::link::{
    BoxFuture, Handler, Service, Transport,
    tcp::{TcpConfig, TcpTransport},
    tls::{Credentials, node_name, role_name},
};
use umbel_core::ids::NodeId;
use umbel_storage::nodes::{Boot, Reachability};

const CLUSTER: &str = "bench";
const NODES: u64 = 3;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Linux counts CPU time of a process in hundredths of a second, everywhere.
const TICK: Duration = Duration::from_millis(10);

type Failure = Box<dyn std::error::Error + Send + Sync>;

fn main() -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?;
    runtime.block_on(run(seconds()))
}

fn seconds() -> u64 {
    let mut arguments = std::env::args().skip_while(|argument| argument != "--seconds");
    let seconds = arguments.nth(1).and_then(|text| text.parse().ok());
    seconds.unwrap_or(5)
}

#[expect(clippy::print_stdout, reason = "a benchmark prints its results")]
async fn run(seconds: u64) -> Result<(), Failure> {
    let duration = Duration::from_secs(seconds);
    let nodes = cluster().await?;
    let (Some(first), Some(other)) = (nodes.first(), nodes.get(1)) else {
        return Ok(());
    };
    let received = Arc::new(AtomicU64::new(0));
    for service in Service::ALL {
        other.serve(service, Arc::new(CountingHandler(Arc::clone(&received))));
    }

    let cpu_before = cpu()?;
    tokio::time::sleep(duration).await;
    let idle = since(cpu_before)?.as_secs_f64() / duration.as_secs_f64();
    println!(
        "idle: {NODES} nodes together take {:.2} % of a core",
        idle * 100.0
    );

    for concurrency in [1, 64, 512] {
        let (requests, elapsed, cpu_used) = bench_requests(first, concurrency, duration).await?;
        let rate = f64::from(requests) / elapsed.as_secs_f64();
        let micros = cpu_used.as_secs_f64() * 1e6 / f64::from(requests);
        let latency_micros =
            elapsed.as_secs_f64() * 1e6 * f64::from(concurrency) / f64::from(requests);
        println!(
            "requests of 256 bytes, {concurrency} at once: {rate:.0}/s, {latency_micros:.0} us each, {micros:.1} us of CPU"
        );
    }

    let (notifications, elapsed, cpu_used) =
        bench_notifications(first, &received, duration).await?;
    let rate = f64::from(notifications) / elapsed.as_secs_f64();
    let micros = cpu_used.as_secs_f64() * 1e6 / f64::from(notifications);
    println!("notices of 256 bytes: {rate:.0}/s, {micros:.1} us of CPU");

    let body = Bytes::from(vec![7; 1 << 20]);
    let started_at = Instant::now();
    let mut mebibytes = 0_u32;
    while started_at.elapsed() < duration {
        let responses: Vec<_> = (0..8)
            .map(|_| first.request(NodeId(2), Service::Bulk, body.clone(), REQUEST_TIMEOUT))
            .collect();
        for response in responses {
            response.await?;
            mebibytes += 1;
        }
    }
    let rate = f64::from(mebibytes) / started_at.elapsed().as_secs_f64();
    println!("bodies of 1 MiB: {rate:.0} MiB/s");

    for node in nodes {
        node.shutdown().await;
    }
    Ok(())
}

/// Sends requests from `concurrency` tasks, each with one request in flight.
async fn bench_requests(
    node: &Arc<TcpTransport>,
    concurrency: u32,
    duration: Duration,
) -> Result<(u32, Duration, Duration), Failure> {
    let body = Bytes::from(vec![1; 256]);
    let started_at = Instant::now();
    let cpu_before = cpu()?;

    let mut tasks = Vec::new();
    for _ in 0..concurrency {
        let node = Arc::clone(node);
        let body = body.clone();
        tasks.push(tokio::spawn(async move {
            let mut requests = 0_u32;
            while started_at.elapsed() < duration {
                node.request(NodeId(2), Service::Fleet, body.clone(), REQUEST_TIMEOUT)
                    .await?;
                requests += 1;
            }
            Ok::<u32, Failure>(requests)
        }));
    }

    let mut requests = 0;
    for task in tasks {
        requests += task.await??;
    }
    Ok((requests, started_at.elapsed(), since(cpu_before)?))
}

/// Sends notifications as fast as the link accepts them.
async fn bench_notifications(
    node: &Arc<TcpTransport>,
    received: &AtomicU64,
    duration: Duration,
) -> Result<(u32, Duration, Duration), Failure> {
    let body = Bytes::from(vec![1; 256]);
    received.store(0, Ordering::Relaxed);
    let started_at = Instant::now();
    let cpu_before = cpu()?;

    let mut sent = 0_u32;
    while started_at.elapsed() < duration {
        if node.notify(NodeId(2), Service::Raft, body.clone()).is_ok() {
            sent += 1;
        } else {
            tokio::task::yield_now().await;
        }
    }

    while received.load(Ordering::Relaxed) < u64::from(sent) {
        tokio::task::yield_now().await;
    }
    Ok((sent, started_at.elapsed(), since(cpu_before)?))
}

struct CountingHandler(Arc<AtomicU64>);

impl Handler for CountingHandler {
    fn request(&self, _: NodeId, _: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        Box::pin(async { Ok(Bytes::from_static(b"done")) })
    }

    fn notice(&self, _: NodeId, _: Bytes) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// Starts a fully connected cluster.
async fn cluster() -> Result<Vec<Arc<TcpTransport>>, Failure> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    let key = KeyPair::generate()?;
    let ca = params.self_signed(&key)?.der().clone();
    let issuer = Issuer::new(params, key);

    let mut nodes = Vec::new();
    for node in (1..=NODES).map(NodeId) {
        let bind = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let credentials = credentials(&ca, &issuer, node)?;
        let config = TcpConfig::new(node, Boot(1), bind, CLUSTER.to_owned(), credentials);
        nodes.push(TcpTransport::start(config).await?);
    }

    let addresses: BTreeMap<NodeId, Vec<String>> = nodes
        .iter()
        .map(|node| (node.me(), vec![node.local_addr().to_string()]))
        .collect();
    for node in &nodes {
        node.set_address_book(&addresses);
    }

    for node in &nodes {
        let mut peers = node.peers();
        let all_connected = |peers: &Vec<_>| {
            let is_connected =
                |peer: &umbel_storage::nodes::Peer| peer.reachability == Reachability::Connected;
            peers.len() + 1 == addresses.len() && peers.iter().all(is_connected)
        };
        peers.wait_for(all_connected).await?;
    }
    Ok(nodes)
}

fn credentials(
    ca: &CertificateDer<'static>,
    issuer: &Issuer<'_, KeyPair>,
    node: NodeId,
) -> Result<Credentials, Failure> {
    let params = CertificateParams::new(vec![node_name(CLUSTER, node), role_name(CLUSTER)])?;
    let key = KeyPair::generate()?;
    let certificate = params.signed_by(&key, issuer)?;
    Ok(Credentials {
        ca: vec![ca.clone()],
        chain: vec![certificate.der().clone()],
        key: PrivateKeyDer::try_from(key.serialize_der())?,
    })
}

/// CPU time of this process since `before`.
fn since(before: Duration) -> Result<Duration, Failure> {
    Ok(cpu()?.saturating_sub(before))
}

/// Total CPU time of this process.
fn cpu() -> Result<Duration, Failure> {
    let stat = std::fs::read_to_string("/proc/self/stat")?;
    let fields = stat.rsplit(')').next().unwrap_or_default();
    let ticks: u32 = fields
        .split_whitespace()
        .skip(11)
        .take(2)
        .filter_map(|ticks| ticks.parse::<u32>().ok())
        .sum();
    Ok(TICK * ticks)
}
