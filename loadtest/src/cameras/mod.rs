//! `umbel-loadtest cameras`: simulates `hive-cam` cameras, as a console demo or as a benchmark.

mod benchmark;
mod camera;
mod footage;
mod https;

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::atomic::Ordering::Relaxed,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use serde_json::{Value, json};
use tokio::time::sleep;
use umbel_core::{text::parse_quantity, time::parse_span};
use umbel_testbed::http;

use self::{camera::Fleet, footage::Footage, https::Https};

/// Camera port, API address and CA file of `umbel dev --profile hive-cam`.
const DEV: (&str, &str, &str) = ("127.0.0.1:8480", "127.0.0.1:8080", "umbel-data/ca/ca.pem");
const NAMES: [&str; 4] = ["Front door", "Garden", "Driveway", "Workshop"];
/// Number of cameras, event interval per camera, and recording size in bytes.
const DEMO: (usize, Duration, usize) = (4, Duration::from_secs(20), 0);
const BENCHMARK: (usize, Duration, usize) = (1000, Duration::from_mins(1), 2_000_000);

/// `umbel-loadtest cameras`
#[derive(Args)]
pub(crate) struct CamerasArgs {
    /// Address of the camera listener, as `host:port`. Default: the address used by `umbel dev --profile hive-cam`.
    #[arg(long, conflicts_with_all = ["ports_file", "benchmark"])]
    server: Option<String>,
    /// CA certificate that verifies the server. Default: `umbel-data/ca/ca.pem`.
    #[arg(long, value_name = "FILE", conflicts_with = "benchmark")]
    ca: Option<PathBuf>,
    /// Read the address and the CA from the file written by `umbel dev --ports-file`.
    #[arg(long, value_name = "FILE", conflicts_with = "benchmark")]
    ports_file: Option<PathBuf>,
    /// Number of cameras. Default: 4, or 1000 in a benchmark.
    #[arg(long)]
    cameras: Option<usize>,
    /// Interval between the events of a camera. Default: 20s, or 1m in a benchmark.
    #[arg(long, value_parser = span, value_name = "TIME")]
    every: Option<Duration>,
    /// Pad recordings to this size. Default: no padding, or 2MB in a benchmark.
    #[arg(long, value_parser = size)]
    size: Option<usize>,
    /// Duration of the simulation. Default: until interrupted, or 3m in a benchmark.
    #[arg(long, value_parser = span, value_name = "TIME")]
    duration: Option<Duration>,
    /// Start a node and measure its memory, its disk usage, and how much uploads slow other MQTT clients.
    #[arg(long)]
    benchmark: bool,
    /// The node's `media.keep` in a benchmark. It limits disk usage.
    #[arg(long, value_parser = span, default_value = "30s", value_name = "TIME")]
    keep: Duration,
    /// Path of the umbel binary. Default: next to this program.
    #[arg(long, requires = "benchmark")]
    umbel: Option<PathBuf>,
    /// Write the benchmark result to this file as JSON.
    #[arg(long, value_name = "FILE", requires = "benchmark")]
    json: Option<PathBuf>,
}

fn span(text: &str) -> Result<Duration, &'static str> {
    let parsed = parse_span(text).filter(|span| !span.is_zero());
    parsed.ok_or("write it like 20s or 3m")
}

fn size(text: &str) -> Result<usize, &'static str> {
    let thousand = 1000_u64;
    let kib = 1024;
    let units = [
        ("B", 1),
        ("kB", thousand),
        ("MB", thousand.pow(2)),
        ("GB", thousand.pow(3)),
        ("KiB", kib),
        ("MiB", kib << 10),
        ("GiB", kib << 20),
    ];

    let parsed = parse_quantity(text, &units).and_then(|bytes| usize::try_from(bytes).ok());
    parsed.ok_or("write it like 500kB or 2MB")
}

/// Endpoints that the cameras connect to.
struct Endpoints {
    servers: Vec<String>,
    ca: PathBuf,
    /// Unauthenticated API, used to name the cameras.
    api: Option<SocketAddr>,
}

impl Endpoints {
    /// Parses the ports file of a node or cluster.
    fn from_ports(ports: &Value) -> Result<Self> {
        let nodes = ports.get("nodes").and_then(Value::as_array);
        let nodes = nodes.map_or_else(|| std::slice::from_ref(ports), Vec::as_slice);
        let addresses_of = |name: &'static str| {
            nodes
                .iter()
                .filter_map(move |node| node.get(name)?.as_str())
        };
        let servers: Vec<_> = addresses_of("camera").map(str::to_owned).collect();
        ensure!(
            !servers.is_empty(),
            "the node has no camera port: start it with --profile hive-cam"
        );

        Ok(Self {
            servers,
            ca: https::text(ports, "/ca")?.into(),
            api: addresses_of("http").find_map(|address| address.parse().ok()),
        })
    }

    fn read(file: &Path) -> Result<Self> {
        let bytes = std::fs::read(file).with_context(|| file.display().to_string())?;
        Self::from_ports(&serde_json::from_slice(&bytes)?)
    }
}

impl CamerasArgs {
    fn fleet(&self, endpoints: &Endpoints) -> Result<std::sync::Arc<Fleet>> {
        let (cameras, interval, recording_bytes) = if self.benchmark { BENCHMARK } else { DEMO };
        let https = Https::with_ca(self.ca.as_ref().unwrap_or(&endpoints.ca))?;
        let footage = Footage::new(self.size.unwrap_or(recording_bytes))?;
        Ok(Fleet::new(
            endpoints.servers.clone(),
            https,
            footage,
            self.cameras.unwrap_or(cameras),
            self.every.unwrap_or(interval),
        ))
    }
}

/// Runs the simulation for the configured duration.
pub(crate) async fn run(args: CamerasArgs) -> Result<()> {
    if args.benchmark {
        return benchmark::run(&args).await;
    }

    let endpoints = match (&args.ports_file, &args.server) {
        (Some(file), _) => Endpoints::read(file)?,
        (None, server) => Endpoints {
            servers: vec![server.as_deref().unwrap_or(DEV.0).to_owned()],
            ca: DEV.2.into(),
            api: DEV.1.parse().ok().filter(|_| server.is_none()),
        },
    };

    let hint = "is `umbel dev --profile hive-cam` running, in this folder?";
    let fleet = args.fleet(&endpoints).context(hint)?;
    fleet.configuration(0).await.context(hint)?;
    if let Some(api) = endpoints.api {
        name(api, fleet.cameras).await;
        println!("Look at http://localhost:{}/cameras", api.port());
    }

    let _cameras = fleet.spawn_all();
    sleep(args.duration.unwrap_or(Duration::MAX)).await;
    let recordings = fleet.recordings.load(Relaxed);
    let failures = fleet.failures.load(Relaxed);
    println!("{recordings} recordings were uploaded");
    ensure!(failures == 0, "{failures} connections or uploads failed");
    Ok(())
}

/// Registers the first cameras with display names. An existing camera keeps its name.
async fn name(api: SocketAddr, cameras: usize) {
    for (number, name) in NAMES.iter().enumerate().take(cameras) {
        let path = format!("/api/v1/devices/{}", camera::id(number));
        let headers = [("Content-Type", "application/json"), ("If-None-Match", "*")];
        let body = json!({ "type": "hive-cam", "attributes": { "name": name } }).to_string();
        if let Err(error) = http::request_async(api, "PUT", &path, &headers, body.as_bytes()).await
        {
            eprintln!("the cameras get no names: {api}: {error}");
            return;
        }
    }
}
