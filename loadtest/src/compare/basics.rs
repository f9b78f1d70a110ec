//! The default workload: memory of idle connections, CPU of connects and disconnects, and CPU of
//! closed-loop QoS 1 publishes without a subscriber.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use clap::Args;
use tokio::{
    sync::Semaphore,
    task::JoinSet,
    time::{sleep, sleep_until},
};
use umbel_testbed::Usage;

use super::{brokers::Peer, certificates::Certificates, running::Broker, table::Measures};
use crate::{
    client::{Client, Target},
    limits,
    tls::client_configs,
};

/// A closed connection occupies its port for a minute, so each wave of each run uses its own source
/// addresses. Above about 7,000 connections per address, the search for a free port limits the rate.
const CONNECTIONS_PER_ADDRESS: usize = 4_000;
/// Maximum concurrent connection attempts.
const CONNECTING_MAX: usize = 128;
const KEEP_ALIVE: Duration = Duration::from_mins(20);
const PAYLOAD: usize = 512;

/// Size of the workload that runs without load shapes.
#[derive(Args)]
#[command(next_help_heading = "Without shapes")]
pub(super) struct Basics {
    /// Number of idle connections.
    #[arg(long, default_value_t = 15_000)]
    connections: usize,
    /// Total number of QoS 1 publishes.
    #[arg(long, default_value_t = 500_000)]
    publishes: usize,
    /// Number of publishers. Each waits for its PUBACK.
    #[arg(long, default_value_t = 1000)]
    publishers: usize,
    /// Total publishes per second. Default: as fast as possible.
    #[arg(long)]
    rate: Option<u32>,
    /// Seconds to wait before measuring memory, so that the broker can free what it used for connection setup.
    #[arg(long, default_value_t = 15)]
    rest_seconds: u64,
    /// Use mutual TLS, with a full handshake for each connection.
    #[arg(long, conflicts_with = "shapes")]
    pub(super) tls: bool,
}

/// A group of connections with its own client ID prefix and source addresses.
#[derive(Clone, Copy)]
pub(super) enum Wave {
    Warm,
    Idle,
    Publishers,
}

impl Wave {
    pub(super) const fn prefix(self) -> &'static str {
        match self {
            Self::Warm => "warm-",
            Self::Idle => "idle-",
            Self::Publishers => "pub-",
        }
    }

    /// Returns the source address of client `index`: 127.run.wave.n.
    fn source(self, run_id: u8, index: usize) -> SocketAddr {
        let host = u8::try_from(index / CONNECTIONS_PER_ADDRESS).unwrap_or(u8::MAX - 1) + 1;
        SocketAddr::from((Ipv4Addr::new(127, run_id, self as u8, host), 0))
    }
}

impl Basics {
    /// Checks the machine's limits.
    pub(super) fn check(&self) -> Result<()> {
        let connections = self.connections.max(self.publishers);
        limits::check(connections, connections)
    }

    /// Starts a broker and measures it.
    pub(super) async fn measure(
        &self,
        peer: Peer,
        program: &Path,
        tls: Option<&Certificates>,
    ) -> Result<Measures> {
        let broker = Broker::start(peer, program, tls).await?;
        let result = self.measure_running(&broker, tls).await;
        broker.stop().await?;
        result
    }

    async fn measure_running(
        &self,
        broker: &Broker,
        tls: Option<&Certificates>,
    ) -> Result<Measures> {
        let target = target_of(broker, tls)?;
        // Warm up each broker's allocator and caches.
        drop(connect_all(&target, Wave::Warm, 200).await?);
        // Let the broker release its startup memory, which would otherwise offset the cost of the
        // connections.
        sleep(Duration::from_secs(self.rest_seconds.max(2))).await;

        let baseline_usage = broker.usage()?;
        let idle_clients = connect_all(&target, Wave::Idle, self.connections).await?;
        let connected_usage = broker.usage()?;
        sleep(Duration::from_secs(self.rest_seconds)).await;
        let settled_usage = broker.usage()?;

        drop(idle_clients);
        sleep(Duration::from_secs(3)).await;
        let disconnected_usage = broker.usage()?;
        sleep(Duration::from_secs(self.rest_seconds)).await;
        let retained_bytes = broker
            .usage()?
            .resident
            .saturating_sub(baseline_usage.resident) as f64;

        let publishers = connect_all(&target, Wave::Publishers, self.publishers).await?;
        let (usage_before, usage_after, elapsed) = self.publish_all(publishers, broker).await?;

        let connections = self.connections.max(1) as f64;
        let published = self.publishes as f64;
        let resident_bytes = settled_usage
            .resident
            .saturating_sub(baseline_usage.resident) as f64;
        let measures = [
            ("memory a connection, bytes", resident_bytes / connections),
            (
                "CPU a connect, µs",
                cpu_between(baseline_usage, connected_usage).as_micros() as f64 / connections,
            ),
            (
                "CPU a disconnect, all at once, µs",
                cpu_between(settled_usage, disconnected_usage).as_micros() as f64 / connections,
            ),
            ("memory kept after it, bytes", retained_bytes / connections),
            (
                "CPU a million QoS 1 publishes, s",
                cpu_between(usage_before, usage_after).as_secs_f64() / published * 1e6,
            ),
            ("publishes a second", published / elapsed.as_secs_f64()),
        ];
        let measures = measures.map(|(name, value)| (name.to_owned(), value));
        Ok(measures.into())
    }

    /// Runs a closed loop: each client waits for its PUBACK, then publishes again immediately or on
    /// schedule.
    async fn publish_all(
        &self,
        publishers: Vec<Client>,
        broker: &Broker,
    ) -> Result<(Usage, Usage, Duration)> {
        let publisher_count = publishers.len().max(1);
        let publishes_per_client = self.publishes / publisher_count;
        let interval = self.rate.map_or(Duration::ZERO, |rate| {
            Duration::from_secs_f64(publisher_count as f64 / f64::from(rate.max(1)))
        });
        let payload = Arc::new(vec![b'x'; PAYLOAD]);

        let usage_before = broker.usage()?;
        let started_at = Instant::now();
        let mut tasks = JoinSet::new();
        for (n, mut client) in publishers.into_iter().enumerate() {
            let payload = Arc::clone(&payload);
            // Stagger the clients to avoid bursts.
            let first_due =
                tokio::time::Instant::now() + interval.mul_f64(n as f64 / publisher_count as f64);
            tasks.spawn(async move {
                let topic = format!("bench/{n}/data");
                for index in 0..u32::try_from(publishes_per_client)? {
                    if !interval.is_zero() {
                        sleep_until(first_due + interval * index).await;
                    }
                    client.publish_acknowledged(&topic, &payload).await?;
                }
                anyhow::Ok(client)
            });
        }

        // The clients stay connected, so that their disconnects do not count as publishes.
        let _clients: Vec<_> = tasks.join_all().await.into_iter().collect::<Result<_>>()?;
        Ok((usage_before, broker.usage()?, started_at.elapsed()))
    }
}

/// Builds the target without TLS resumption: the clients share a configuration and would take each
/// other's tickets.
fn target_of(broker: &Broker, certificates: Option<&Certificates>) -> Result<Target> {
    let tls = match certificates {
        Some(certificates) => {
            let (mut configs, name) = client_configs(&certificates.device_tls(), false, 1)?;
            Some((configs.pop().context("a configuration of TLS")?, name))
        },
        None => None,
    };
    Ok(Target {
        address: broker.address,
        tls,
    })
}

fn cpu_between(before: Usage, after: Usage) -> Duration {
    after.cpu.saturating_sub(before.cpu)
}

pub(super) async fn connect_all(target: &Target, wave: Wave, count: usize) -> Result<Vec<Client>> {
    // Avoid the previous broker's source addresses, whose `TIME_WAIT` ports would slow down each
    // connect.
    let run_id = rand::random();
    let permits = Arc::new(Semaphore::new(CONNECTING_MAX));
    let mut tasks = JoinSet::new();
    for n in 0..count {
        let target = target.clone();
        let permits = Arc::clone(&permits);
        let id = format!("{}{n}", wave.prefix());
        tasks.spawn(async move {
            let _permit = permits.acquire().await?;
            Client::connect(&target, wave.source(run_id, n), &id, KEEP_ALIVE).await
        });
    }

    let mut clients = Vec::with_capacity(count);
    while let Some(client) = tasks.join_next().await {
        clients.push(client??);
    }
    Ok(clients)
}
