//! `umbel-loadtest controllers`: simulates F2 door and sensor controllers, from provisioning to
//! commands.

mod controller;
mod metadata;

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Context as _, Result};
use clap::Args;
use serde::Deserialize;
use serde_json::json;
use tokio::{
    net::TcpStream,
    task::JoinSet,
    time::{Instant, sleep},
};
use umbel_core::time::parse_span;

use self::controller::Controller;
use crate::{client::Target, cluster::api::Api, tls};

/// Each controller has three device rows, four connector rows and two pin rows: 1,800 rows per
/// request.
const IMPORT_BATCH_SIZE: usize = 200;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);
/// Largest fleet for which individual events are printed.
const VERBOSE_FLEET_MAX: u32 = 16;

/// `umbel-loadtest controllers`
#[derive(Args)]
pub(crate) struct ControllersArgs {
    /// File written by `umbel dev --profile f2 --ports-file`. Default: use the standard ports of `umbel dev`.
    #[arg(long, value_name = "FILE")]
    ports_file: Option<PathBuf>,
    /// Number of controllers. Their MAC addresses start at aa:bb:cc:dd:ee:01.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    controllers: u32,
    /// Interval between the frames of a sensor. Real sensors use 30s.
    #[arg(long, value_parser = span, default_value = "5s", value_name = "TIME")]
    every: Duration,
    /// Duration of the simulation after all controllers have their certificates. Default: until interrupted.
    #[arg(long, value_parser = span, value_name = "TIME")]
    duration: Option<Duration>,
    /// Only import the controllers' metadata and print how long it took.
    #[arg(long)]
    import_only: bool,
}

fn span(text: &str) -> Result<Duration, &'static str> {
    let parsed = parse_span(text).filter(|span| !span.is_zero());
    parsed.ok_or("write it like 500ms, 30s or 3m")
}

/// A node's listener addresses.
#[derive(Deserialize)]
struct Ports {
    http: SocketAddr,
    mqtts: SocketAddr,
    f2_certificates: Option<SocketAddr>,
    /// All nodes, in the ports file of a cluster.
    #[serde(default)]
    nodes: Vec<Ports>,
}

impl Ports {
    fn read(file: Option<&Path>) -> Result<Self> {
        let Some(file) = file else {
            let localhost = |port| SocketAddr::from(([127, 0, 0, 1], port));
            return Ok(Self {
                http: localhost(8080),
                mqtts: localhost(8883),
                f2_certificates: Some(localhost(8081)),
                nodes: Vec::new(),
            });
        };
        let bytes = std::fs::read(file).with_context(|| file.display().to_string())?;
        serde_json::from_slice(&bytes).with_context(|| file.display().to_string())
    }
}

/// Response of the certificate service.
#[derive(Deserialize)]
struct CertificateResponse {
    client_cert: String,
    private_key: String,
    ca_cert: String,
}

/// State shared by all controllers.
struct Fleet {
    interval: Duration,
    is_verbose: bool,
    connects: AtomicU64,
    sent: AtomicU64,
    commands: AtomicU64,
}

impl Fleet {
    fn print_progress(&self) {
        let [connects, sent, commands] =
            [&self.connects, &self.sent, &self.commands].map(|count| count.load(Relaxed));
        println!("{connects} connects, {sent} messages sent, {commands} commands obeyed");
    }
}

/// Returns the MAC address of a controller, with colons. Numbers start at 0.
fn mac(number: u32) -> String {
    let [_, _, bytes @ ..] = (0xaabb_ccdd_ee01 + u64::from(number)).to_be_bytes();
    bytes.map(|byte| format!("{byte:02x}")).join(":")
}

/// Runs the simulation for the configured duration.
pub(crate) async fn run(args: ControllersArgs) -> Result<()> {
    let ports = Ports::read(args.ports_file.as_deref())?;
    let hint = "there is no certificate service: start `umbel dev --profile f2` first";
    let service = ports.f2_certificates.context(hint)?;
    TcpStream::connect(service).await.context(hint)?;

    import(ports.http, args.controllers).await?;
    if args.import_only {
        return Ok(());
    }

    let fleet = Arc::new(Fleet {
        interval: args.every,
        is_verbose: args.controllers <= VERBOSE_FLEET_MAX,
        connects: AtomicU64::new(0),
        sent: AtomicU64::new(0),
        commands: AtomicU64::new(0),
    });
    let mut brokers: Vec<_> = ports.nodes.iter().map(|node| node.mqtts).collect();
    if brokers.is_empty() {
        brokers.push(ports.mqtts);
    }

    let mut service = Api::new(service);
    let mut tasks = JoinSet::new();
    for number in 0..args.controllers {
        let response = service
            .send_to("POST", "/issue", &json!({ "mac": mac(number) }).to_string())
            .await?;
        let issued: CertificateResponse = serde_json::from_slice(&response)?;
        let config =
            tls::client_config_from_pem(&issued.ca_cert, &issued.client_cert, &issued.private_key)?;
        let tls = Some((config, "localhost".try_into()?));
        let targets = brokers.iter().map(|address| Target {
            address: *address,
            tls: tls.clone(),
        });
        tasks.spawn(Controller::new(number, Arc::clone(&fleet)).run(targets.collect()));
    }

    println!(
        "{} controllers have their certificates: see http://{}/controllers",
        args.controllers, ports.http
    );
    let end = args.duration.map(|duration| Instant::now() + duration);
    while end.is_none_or(|end| Instant::now() < end) {
        sleep(end.map_or(PROGRESS_INTERVAL, |end| {
            PROGRESS_INTERVAL.min(end - Instant::now())
        }))
        .await;
        fleet.print_progress();
    }

    anyhow::ensure!(
        fleet.sent.load(Relaxed) > 0,
        "no controller could send anything"
    );
    Ok(())
}

async fn import(api: SocketAddr, controllers: u32) -> Result<()> {
    let mut api = Api::new(api);
    let started_at = Instant::now();
    let numbers: Vec<_> = (0..controllers).collect();
    api.send(
        "POST",
        "controller-metadata",
        &metadata::templates().to_string(),
    )
    .await?;
    for batch in numbers.chunks(IMPORT_BATCH_SIZE) {
        api.send(
            "POST",
            "controller-metadata",
            &metadata::wiring(batch).to_string(),
        )
        .await?;
    }

    let seconds = started_at.elapsed().as_secs_f64();
    println!(
        "the metadata of {controllers} controllers and their sensors is imported: {seconds:.1} s"
    );
    Ok(())
}
