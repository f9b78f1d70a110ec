//! `umbel-loadtest ingest`: measures the cost of each ingest stage, against mosquitto plus a plain
//! table insert.
//!
//! One node receives the same reports on three topics: one without a stream, one whose stream keeps
//! no history, and that of the built-in stream. The differences give the cost of each stage.
//! Decoding cannot be isolated from outside, so it is timed in this process.

use std::{
    fs,
    hint::black_box,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use rustix::time::{ClockId, clock_gettime};
use serde_json::{Value, json};
use tokio::{
    task::{JoinSet, block_in_place},
    time::{sleep, sleep_until},
};
use umbel_core::{
    catalog::Catalog,
    ids::{ClientId, Name},
    message::{Message, Qos},
    streams::{Author, TELEMETRY},
    time::Timestamp,
};
use umbel_testbed::{Launcher, Process, clickhouse_config, http, single_node_config, usage};

use super::{
    basics::{Wave, connect_all},
    brokers::Peer,
    running::Broker,
};
use crate::{
    client::{Client, Target},
    limits,
    payloads::{self, PAYLOAD_BYTES, VARIANTS},
    programs,
};

/// Time for the queues and the history to drain after the last report.
const SETTLE: Duration = Duration::from_millis(1500);
/// Last levels of the topics, all of one length.
const LEVELS: [&str; 3] = ["unclaimed", "no-record", "telemetry"];

/// `umbel-loadtest ingest`
#[derive(Args)]
pub(crate) struct IngestArgs {
    /// Number of devices, each with its own connection.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    devices: u32,
    /// Number of QoS 1 reports per device in each stage and round.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    each: u32,
    /// Total reports per second.
    #[arg(long, default_value_t = 33_000, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Number of metrics per report. Text fields pad the report to 512 bytes.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=24))]
    metrics: u32,
    /// Number of rounds. The result shows the medians, or the means with `--rules`.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) rounds: u32,
    /// Measure the cost of SQL rules instead, on four nodes with `--devices` connections each.
    #[arg(long)]
    rules: bool,
    /// Also measure a node that stores history in a new database on this ClickHouse server. Adds its cost, the ratio to the
    /// embedded store, and its rate.
    #[arg(long, value_name = "URL", conflicts_with = "rules")]
    clickhouse: Option<String>,
    /// File with the password of the ClickHouse user `umbel`.
    #[arg(long, value_name = "FILE", requires = "clickhouse")]
    clickhouse_password_file: Option<PathBuf>,
    /// Write the result to this file as JSON.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Path of the umbel binary. Default: next to this program.
    #[arg(long)]
    umbel: Option<PathBuf>,
    /// Path of the mosquitto binary.
    #[arg(long)]
    mosquitto: Option<PathBuf>,
}

/// CPU seconds for a million reports in one round.
#[derive(Clone, Copy)]
struct Round {
    /// For each of [`LEVELS`].
    umbel: [f64; 3],
    decode: f64,
    mosquitto: f64,
    insert: f64,
    /// Reports per second that Umbel ingested, with history.
    rate: f64,
    /// The cost with history in ClickHouse, without the server's.
    clickhouse: f64,
    clickhouse_rate: f64,
}

/// Measures and prints the table.
pub(crate) async fn run(args: IngestArgs) -> Result<()> {
    if args.rules {
        limits::check(4 * args.devices as usize, 4 * args.devices as usize)?;
        return args.print(&super::rules::measure(&args).await?, args.rate.into());
    }

    limits::check(args.devices as usize, args.devices as usize)?;
    let mut rounds = Vec::new();
    for round in 0..args.rounds {
        eprintln!("round {} of {}", round + 1, args.rounds);
        let (umbel, rate) = args.measure_umbel(round as usize, "").await?;
        let ([.., clickhouse], clickhouse_rate) = match &args.clickhouse {
            Some(url) => {
                let config = clickhouse_config(url, args.clickhouse_password_file.as_deref())?;
                args.measure_umbel(round as usize, &config).await?
            },
            None => ([0.0; 3], 0.0),
        };

        rounds.push(Round {
            umbel,
            rate,
            clickhouse,
            clickhouse_rate,
            mosquitto: args.measure_mosquitto().await?,
            decode: block_in_place(|| args.measure_decoding())?,
            insert: block_in_place(|| args.measure_inserts())?,
        });
    }

    let median = |metric: &dyn Fn(Round) -> f64| {
        let mut values: Vec<_> = rounds.iter().copied().map(metric).collect();
        values.sort_by(f64::total_cmp);
        values.get(values.len() / 2).copied().unwrap_or_default()
    };
    let mut rows = vec![
        ("mqtt", median(&|one| one.umbel[0])),
        ("decode", median(&|one| one.decode)),
        (
            "latest",
            median(&|one| one.umbel[1] - one.umbel[0] - one.decode),
        ),
        ("history", median(&|one| one.umbel[2] - one.umbel[1])),
        ("umbel", median(&|one| one.umbel[2])),
        ("mosquitto", median(&|one| one.mosquitto)),
        ("insert", median(&|one| one.insert)),
        ("baseline", median(&|one| one.mosquitto + one.insert)),
        (
            "ratio",
            median(&|one| one.umbel[2] / (one.mosquitto + one.insert)),
        ),
    ];

    if args.clickhouse.is_some() {
        rows.extend([
            ("clickhouse", median(&|round| round.clickhouse)),
            (
                "ch_ratio",
                median(&|round| round.clickhouse / round.umbel[2]),
            ),
            ("ch_rate", median(&|round| round.clickhouse_rate)),
        ]);
    }
    args.print(&rows, median(&|round| round.rate))
}

/// Creates the resource at `path`, such as `rules/hot`.
pub(super) async fn create(api: SocketAddr, path: &str, spec: &Value) -> Result<()> {
    let url = format!("/api/v1/{path}");
    let body = json!({"spec": spec}).to_string();
    let headers = [("content-type", "application/json")];
    let response = http::request_async(api, "PUT", &url, &headers, body.as_bytes()).await?;
    ensure!(
        response.status == 201,
        "cannot create {path}: {}",
        response.text()
    );
    Ok(())
}

impl IngestArgs {
    fn print(&self, rows: &[(&str, f64)], rate: f64) -> Result<()> {
        println!(
            "CPU seconds for a million reports of {PAYLOAD_BYTES} bytes, at {rate:.0} a second"
        );
        for (name, value) in rows {
            println!("{name:<10}{value:>8.2}");
        }
        if let Some(path) = &self.json {
            let entries = rows.iter().copied().chain([("a_second", rate)]);
            fs::write(path, entries.collect::<Value>().to_string())
                .with_context(|| path.display().to_string())?;
        }
        Ok(())
    }

    pub(super) fn start_node(&self, folder: &Path, extra_config: &str) -> Result<Process> {
        fs::create_dir_all(folder)?;
        let config =
            single_node_config(&folder.join("data")) + "[log]\nlevel = \"warn\"\n" + extra_config;
        let program = programs::sibling_program("umbel", self.umbel.as_deref())?;
        Launcher::new(&program, folder, &config)?.start()
    }

    pub(super) fn reports(&self) -> u64 {
        u64::from(self.devices) * u64::from(self.each)
    }

    pub(super) fn seconds_per_million(&self, cpu: Duration) -> f64 {
        cpu.as_secs_f64() / self.reports() as f64 * 1e6
    }

    /// Measures the cost of each of [`LEVELS`] in rotating order, and the rate with history.
    async fn measure_umbel(&self, round: usize, extra_config: &str) -> Result<([f64; 3], f64)> {
        let folder = tempfile::tempdir()?;
        let node = block_in_place(|| self.start_node(folder.path(), extra_config))?;
        let api = node.at("http")?;

        // This query also waits for the tables in ClickHouse.
        http::get(api, "/api/v1/history/outages").await?;
        let spec = json!({"topics": ["umbel/devices/{device}/no-record"], "history": false});
        create(api, "streams/no-record", &spec).await?;

        let mut clients = self.connect(node.at("mqtt")?).await?;
        let mut costs = [0.0; 3];
        let mut rate = 0.0;
        let mut stages: Vec<_> = LEVELS.into_iter().zip(&mut costs).collect();
        stages.rotate_left(round % LEVELS.len());
        for (level, cost) in stages {
            let cpu_before = usage(node.id())?.cpu;
            let elapsed = self.publish(&mut clients, level).await?;
            sleep(SETTLE).await;
            *cost = self.seconds_per_million(usage(node.id())?.cpu.saturating_sub(cpu_before));
            if level == TELEMETRY {
                rate = self.reports() as f64 / elapsed.as_secs_f64();
            }
        }

        self.check_no_reports_lost(api).await?;
        Ok((costs, rate))
    }

    /// Verifies that no reports were dropped, which would understate the cost.
    async fn check_no_reports_lost(&self, api: SocketAddr) -> Result<()> {
        let page = http::get(api, "/metrics").await?.text();
        let decoded = http::metric(&page, "umbel_stream_reports_total", "");
        let dropped = http::metric(&page, "umbel_stream_reports_dropped_total", "")
            + http::metric(&page, "umbel_history_dropped_total", "");
        let sent = 2.0 * self.reports() as f64;
        ensure!(
            decoded >= sent && dropped < 1.0,
            "of {sent} reports {decoded} were decoded and {dropped} dropped"
        );
        Ok(())
    }

    /// Measures mosquitto without the subscriber that storing its messages would require.
    async fn measure_mosquitto(&self) -> Result<f64> {
        let program = programs::find_installed("mosquitto", self.mosquitto.as_deref())?;
        let program = program.context("mosquitto is not installed: it is the baseline")?;
        let broker = Broker::start(Peer::Mosquitto, &program, None).await?;
        let mut clients = self.connect(broker.address).await?;
        let cpu_before = broker.usage()?.cpu;
        self.publish(&mut clients, TELEMETRY).await?;
        sleep(SETTLE).await;
        let cpu = broker.usage()?.cpu.saturating_sub(cpu_before);
        broker.stop().await?;
        Ok(self.seconds_per_million(cpu))
    }

    pub(super) async fn connect(&self, address: SocketAddr) -> Result<Vec<Client>> {
        let target = Target { address, tls: None };
        let clients = connect_all(&target, Wave::Publishers, self.devices as usize).await?;
        sleep(SETTLE).await;
        Ok(clients)
    }

    /// Publishes from all clients on schedule, and returns the elapsed time.
    pub(super) async fn publish(
        &self,
        clients: &mut Vec<Client>,
        topic_suffix: &'static str,
    ) -> Result<Duration> {
        let interval = Duration::from_secs_f64(f64::from(self.devices) / f64::from(self.rate));
        let payloads = std::sync::Arc::new(payloads::reports(self.metrics));
        let reports_per_client = self.each;

        let started_at = Instant::now();
        let mut tasks = JoinSet::new();
        for (n, mut client) in clients.drain(..).enumerate() {
            let payloads = std::sync::Arc::clone(&payloads);
            let first_due = started_at + interval.mul_f64(n as f64 / f64::from(self.devices));
            tasks.spawn(async move {
                let topic = format!(
                    "umbel/devices/{}{n}/{topic_suffix}",
                    Wave::Publishers.prefix()
                );
                for (index, payload) in
                    (0..reports_per_client).zip(payloads.iter().cycle().skip(n % VARIANTS))
                {
                    sleep_until((first_due + interval * index).into()).await;
                    client
                        .publish_acknowledged(&topic, payload.as_bytes())
                        .await?;
                }
                anyhow::Ok((n, client))
            });
        }

        let mut finished = tasks
            .join_all()
            .await
            .into_iter()
            .collect::<Result<Vec<_>>>()?;
        let elapsed = started_at.elapsed();
        finished.sort_by_key(|(n, _)| *n);
        clients.extend(finished.into_iter().map(|(_, client)| client));
        Ok(elapsed)
    }

    fn measure_decoding(&self) -> Result<f64> {
        let stream = Catalog::default()
            .stream(&Name::parse(TELEMETRY)?)
            .context("the built-in stream")?;
        let publisher = Some(ClientId::parse("device")?);
        let message = |payload: String| Message {
            publisher: publisher.clone(),
            ..Message::from_cluster(
                "umbel/devices/device/telemetry".to_owned(),
                payload.into(),
                Qos::AtLeastOnce,
                Timestamp::default(),
            )
        };
        let messages: Vec<_> = payloads::reports(self.metrics)
            .into_iter()
            .map(message)
            .collect();

        let cpu_before = thread_cpu()?;
        for (_, message) in (0..self.reports()).zip(messages.iter().cycle()) {
            let decoded = black_box(stream.decode_message(message, Author::Unverified))
                .context("a report")?;
            ensure!(decoded.error.is_none(), "{:?}", decoded.error);
        }
        Ok(self.seconds_per_million(thread_cpu()?.saturating_sub(cpu_before)))
    }

    /// Measures a minimal store: raw payloads appended to an unindexed table, with one commit per
    /// second.
    fn measure_inserts(&self) -> Result<f64> {
        let folder = tempfile::tempdir()?;
        let db = rusqlite::Connection::open(folder.path().join("reports.db"))?;
        db.execute_batch(
            "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL;
             CREATE TABLE reports(device INTEGER, at INTEGER, payload TEXT); BEGIN",
        )?;
        let mut insert = db.prepare("INSERT INTO reports VALUES (?1, ?2, ?3)")?;
        let payloads = payloads::reports(self.metrics);

        let cpu_before = thread_cpu()?;
        for (n, payload) in (1..=self.reports().cast_signed()).zip(payloads.iter().cycle()) {
            insert.execute((n % i64::from(self.devices), n, payload))?;
            if n % i64::from(self.rate) == 0 {
                db.execute_batch("COMMIT; BEGIN")?;
            }
        }
        db.execute_batch("COMMIT")?;
        Ok(self.seconds_per_million(thread_cpu()?.saturating_sub(cpu_before)))
    }
}

fn thread_cpu() -> Result<Duration> {
    Ok(clock_gettime(ClockId::ThreadCPUTime).try_into()?)
}
