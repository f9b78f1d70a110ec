//! Simulates one node's devices in a child process, because a process is limited to 20,000 open
//! files.
//!
//! The process reads one command per line from standard input and responds on standard output:
//! `state`, `mark` (records the time of the kill and returns the state) and `report`. It exits and
//! closes all connections when its input closes.

use std::{
    collections::BTreeMap,
    io::{self, BufRead as _, Write as _},
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::Result;
use clap::Args;
use rand::{Rng, seq::IndexedRandom};
use rumqttc::mqttbytes::{
    QoS,
    v4::{LastWill, Packet},
};
use serde::{Deserialize, Serialize};
use tokio::{
    task::{JoinSet, spawn_blocking},
    time::{Instant, sleep, sleep_until},
};

use super::configure::{report, subscribe_to_configuration};
use crate::{
    backoff::Backoff,
    client::{Client, Target},
};

/// Maximum distinct failure messages. Further ones are counted together.
const FAILURES_MAX: usize = 20;
/// Topic prefix of wills, followed by the device ID.
pub(super) const WILLS: &str = "reconnect/will";

/// `umbel-loadtest cluster devices`
#[derive(Args)]
pub(crate) struct DevicesArgs {
    /// Address for the first connection.
    #[arg(long)]
    server: SocketAddr,
    /// Addresses for reconnecting after a lost connection.
    #[arg(long, value_delimiter = ',')]
    others: Vec<SocketAddr>,
    /// Number of devices.
    #[arg(long)]
    devices: usize,
    /// Prefix of the device IDs.
    #[arg(long)]
    prefix: String,
    /// Initial connections opened per second.
    #[arg(long)]
    connect_rate: f64,
    /// Keep-alive of the devices in seconds.
    #[arg(long)]
    keep_alive: u64,
    /// Second octet of the source addresses: 127.SOURCE.x.y.
    #[arg(long)]
    source: u8,
    /// Make the devices apply and report their configuration.
    #[arg(long)]
    follow: bool,
}

/// Current connection counts.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(super) struct State {
    /// Connections that are open.
    pub(super) open: u64,
    /// Connections that were lost.
    pub(super) lost: u64,
}

/// Reconnect times and failures.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct Report {
    /// Reconnect time of each device, in milliseconds since the mark.
    #[serde(rename = "back")]
    pub(super) reconnect_ms: Vec<u64>,
    /// Failures to connect and losses, by their text.
    pub(super) failures: BTreeMap<String, u64>,
}

struct Fleet {
    args: DevicesArgs,
    open_connections: AtomicU64,
    lost_connections: AtomicU64,
    marked_at: Mutex<Instant>,
    reconnect_times: Mutex<Vec<Instant>>,
    failures: Mutex<BTreeMap<String, u64>>,
}

/// Runs the devices.
pub(super) async fn run(args: DevicesArgs) -> Result<()> {
    let fleet = Arc::new(Fleet {
        args,
        open_connections: AtomicU64::new(0),
        lost_connections: AtomicU64::new(0),
        marked_at: Mutex::new(Instant::now()),
        reconnect_times: Mutex::default(),
        failures: Mutex::default(),
    });

    let mut tasks = JoinSet::new();
    let started_at = Instant::now();
    for n in 0..fleet.args.devices {
        let due = started_at + Duration::from_secs_f64(n as f64 / fleet.args.connect_rate);
        let fleet = Arc::clone(&fleet);
        tasks.spawn(async move {
            sleep_until(due).await;
            fleet.run_device(n).await;
        });
    }

    spawn_blocking(move || fleet.serve_commands()).await?
}

impl Fleet {
    /// Handles commands until standard input closes.
    fn serve_commands(&self) -> Result<()> {
        let mut stdout = io::stdout().lock();
        for command in io::stdin().lock().lines() {
            let command = command?;
            if command == "mark" {
                *self.marked_at.lock().expect("the lock is not poisoned") = Instant::now();
            }

            let response = match command.as_str() {
                "report" => serde_json::to_string(&self.report())?,
                _ => serde_json::to_string(&State {
                    open: self.open_connections.load(Ordering::Relaxed),
                    lost: self.lost_connections.load(Ordering::Relaxed),
                })?,
            };
            writeln!(stdout, "{response}")?;
            stdout.flush()?;
        }
        Ok(())
    }

    fn report(&self) -> Report {
        let marked_at = *self.marked_at.lock().expect("the lock is not poisoned");
        let since_mark = |time: &Instant| time.saturating_duration_since(marked_at).as_millis();
        let reconnect_times = self
            .reconnect_times
            .lock()
            .expect("the lock is not poisoned");
        let failures = self.failures.lock().expect("the lock is not poisoned");
        Report {
            reconnect_ms: reconnect_times
                .iter()
                .map(|time| u64::try_from(since_mark(time)).unwrap_or(u64::MAX))
                .collect(),
            failures: failures.clone(),
        }
    }

    /// Runs one device, reconnecting after failures.
    async fn run_device(&self, index: usize) {
        let mut backoff = Backoff::new();
        let mut server = self.args.server;
        let mut was_lost = false;
        loop {
            match self.connect(index, server, was_lost).await {
                Ok(client) => {
                    backoff.succeeded();
                    if was_lost {
                        let mut reconnect_times = self
                            .reconnect_times
                            .lock()
                            .expect("the lock is not poisoned");
                        reconnect_times.push(Instant::now());
                    }

                    self.open_connections.fetch_add(1, Ordering::Relaxed);
                    let cause = self.keep_alive(client).await;
                    self.open_connections.fetch_sub(1, Ordering::Relaxed);
                    self.lost_connections.fetch_add(1, Ordering::Relaxed);
                    was_lost = true;
                    self.record_failure(&cause);
                },
                Err(error) => self.record_failure(&error),
            }

            sleep(backoff.after_failure()).await;
            if was_lost {
                let other = self.args.others.choose(&mut rand::rng());
                server = other.copied().unwrap_or(self.args.server);
            }
        }
    }

    async fn connect(&self, index: usize, server: SocketAddr, was_lost: bool) -> Result<Client> {
        let id = format!("{}{index:05}", self.args.prefix);
        let target = Target {
            address: server,
            tls: None,
        };

        // Give each device its own source address, to stay below the per-address limit.
        let [.., high, low] = u32::try_from(index).unwrap_or_default().to_be_bytes();
        let source = SocketAddr::from((Ipv4Addr::new(127, self.args.source, high, low), 0));
        let keep_alive = Duration::from_secs(self.args.keep_alive);
        let will = LastWill::new(format!("{WILLS}/{id}"), "gone", QoS::AtLeastOnce, false);
        let mut client =
            Client::connect_with_will(&target, source, &id, keep_alive, Some(will)).await?;

        if self.args.follow {
            subscribe_to_configuration(&mut client, &id, was_lost).await?;
        }
        Ok(client)
    }

    /// Keeps the connection alive, and returns the error that ends it.
    async fn keep_alive(&self, mut client: Client) -> anyhow::Error {
        let ping_interval = Duration::from_secs(self.args.keep_alive).mul_f64(0.8);
        let mut next_ping =
            Instant::now() + ping_interval.mul_f64(rand::rng().random_range(0.5..1.0));

        loop {
            let result = tokio::select! {
                packet = client.next() => match packet {
                    Ok(Packet::Publish(delta)) => report(&mut client, &delta).await,
                    other => other.map(drop),
                },
                () = sleep_until(next_ping) => {
                    next_ping += ping_interval;
                    client.ping().await
                },
            };
            if let Err(error) = result {
                return error;
            }
        }
    }

    fn record_failure(&self, error: &anyhow::Error) {
        let mut failures = self.failures.lock().expect("the lock is not poisoned");
        let text = error.root_cause().to_string();
        let is_tracked = failures.contains_key(&text) || failures.len() < FAILURES_MAX;
        let text = if is_tracked { text } else { "other".to_owned() };
        *failures.entry(text).or_default() += 1;
    }
}
