//! `umbel-loadtest faces`: face-recognition boxes of all three generations, against a node on this machine.

mod portrait;
mod wire;

use std::{
    net::SocketAddr,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant, UNIX_EPOCH},
};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use serde_json::{Value, json};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use umbel_core::time::{Timestamp, parse_span};
use umbel_testbed::http::{HttpResponse, request_async};

use self::wire::{Generation, PEOPLE};
use crate::interrupt::until_interrupted;

const SITE: &str = "site-north-01";
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(30);
const SYNC_INTERVAL: Duration = Duration::from_mins(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Retry delays in seconds, as on real boxes.
const RETRY_DELAYS: [u64; 3] = [0, 1, 2];

/// `umbel-loadtest faces`
#[derive(Args)]
pub(crate) struct FacesArgs {
    /// Address of the plain HTTP API of a node on this machine.
    #[arg(long, default_value = "127.0.0.1:8080")]
    server: SocketAddr,
    /// Read the address from the file written by `umbel dev --ports-file`.
    #[arg(long, value_name = "FILE", conflicts_with = "server")]
    ports_file: Option<PathBuf>,
    /// Number of face-recognition boxes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    boxes: u16,
    /// Interval between the event requests of a box. With 0s, a box sends as fast as the node responds.
    #[arg(long, default_value = "5s", value_parser = span, value_name = "TIME")]
    every: Duration,
    /// Number of events per request, each with a picture.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1000))]
    batch: u16,
    /// Duration of the simulation. Default: until interrupted.
    #[arg(long, value_parser = span, value_name = "TIME")]
    duration: Option<Duration>,
}

fn span(text: &str) -> Result<Duration, &'static str> {
    parse_span(text).ok_or("write it like 500ms, 20s or 3m")
}

impl FacesArgs {
    /// Returns the HTTP addresses of the node or of all cluster nodes.
    fn servers(&self) -> Result<Vec<SocketAddr>> {
        let Some(file) = &self.ports_file else {
            return Ok(vec![self.server]);
        };
        let bytes = std::fs::read(file).with_context(|| file.display().to_string())?;
        let ports: Value = serde_json::from_slice(&bytes)?;
        let nodes = ports.get("nodes").and_then(Value::as_array);
        let nodes = nodes.map_or_else(|| std::slice::from_ref(&ports), Vec::as_slice);
        let addresses = nodes
            .iter()
            .filter_map(|node| node.get("http")?.as_str()?.parse().ok());
        Ok(addresses.collect())
    }
}

#[derive(Default)]
struct Counts {
    accepted: AtomicU64,
    repeated: AtomicU64,
    lost: AtomicU64,
}

#[derive(Clone)]
struct FaceBox {
    id: String,
    generation: Generation,
    server: SocketAddr,
    counts: Arc<Counts>,
}

fn now() -> Timestamp {
    let elapsed = UNIX_EPOCH.elapsed().unwrap_or_default();
    Timestamp::from_millis(u64::try_from(elapsed.as_millis()).unwrap_or_default())
}

impl FaceBox {
    /// Sends a request and retries transient failures, like a real box.
    async fn request(
        &self,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Result<HttpResponse> {
        let headers = [
            ("Content-Type", "application/json"),
            ("X-Device-ID", &self.id),
        ];
        let body = body.map_or_default(Value::to_string);

        let mut delays = RETRY_DELAYS.into_iter();
        loop {
            let request = request_async(self.server, method, path, &headers, body.as_bytes());
            let (reason, retry_after) = match timeout(REQUEST_TIMEOUT, request).await {
                Ok(Ok(response)) if response.status < 300 => return Ok(response),
                Ok(Ok(response)) => {
                    let reason = format!("{} {}", response.status, response.text());
                    let is_transient = [429, 500, 502, 503, 504].contains(&response.status);
                    ensure!(is_transient, "{path}: {reason}");
                    (
                        reason,
                        response
                            .header("retry-after")
                            .and_then(|text| text.parse().ok()),
                    )
                },
                Ok(Err(error)) => (error.to_string(), None),
                Err(elapsed) => (elapsed.to_string(), None),
            };

            let Some(delay) = delays.next() else {
                bail!("{}{path}: {reason}", self.server);
            };
            sleep(Duration::from_secs(retry_after.unwrap_or(delay))).await;
        }
    }

    /// Registers the box, as an operator would.
    async fn register(&self) -> Result<()> {
        let record = json!({"type": "face-box", "site": SITE});
        let path = format!("/api/v1/devices/{}", self.id);
        self.request("PUT", &path, Some(&record)).await.map(drop)
    }

    async fn send_heartbeats(self) {
        loop {
            let path = self.generation.heartbeat_path(&self.id);
            let body = wire::heartbeat(now());
            if let Err(error) = self.request("POST", &path, Some(&body)).await {
                eprintln!("{}: {error}", self.id);
            }
            sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    async fn sync(self) {
        let mut version = 0;
        loop {
            let path = self.generation.sync_path();
            let id = &self.id;
            let path = format!("{path}?device_id={id}&since_version={version}&model=ArcFace");
            match self.request("GET", &path, None).await {
                Ok(response) => {
                    let latest = response.json().get("sync_version").and_then(Value::as_u64);
                    version = latest.unwrap_or(version);
                },
                Err(error) => eprintln!("{id}: {error}"),
            }
            sleep(SYNC_INTERVAL).await;
        }
    }

    async fn send_events(self, interval: Duration, batch_size: u16) {
        for round in 1..=u64::MAX {
            let (path, body) = self.generation.events(&self.id, batch_size, now());
            let response = self.request("POST", path, Some(&body)).await;
            let response = response
                .inspect_err(|error| eprintln!("{}: {error}", self.id))
                .ok();

            let accepted = response.and_then(|response| response.json().get("accepted")?.as_u64());
            let accepted = accepted.unwrap_or_default();
            self.counts.accepted.fetch_add(accepted, Relaxed);
            self.counts
                .lost
                .fetch_add(u64::from(batch_size).saturating_sub(accepted), Relaxed);

            // Simulate a retry after a lost response.
            if round % 10 == 0 && self.request("POST", path, Some(&body)).await.is_ok() {
                self.counts.repeated.fetch_add(batch_size.into(), Relaxed);
            }
            sleep(interval.mul_f64(rand::random_range(0.5..1.5))).await;
        }
    }
}

pub(crate) async fn run(args: FacesArgs) -> Result<()> {
    let counts = Arc::<Counts>::default();
    let servers = args.servers()?;
    let assignments = Generation::ALL
        .into_iter()
        .cycle()
        .zip(servers.into_iter().cycle());
    let boxes = (1..=args.boxes)
        .zip(assignments)
        .map(|(number, (generation, server))| FaceBox {
            id: format!("face-box-{number}"),
            generation,
            server,
            counts: Arc::clone(&counts),
        });
    let boxes: Vec<_> = boxes.collect();

    let first_box = boxes.first().context("the ports file names no `http`")?;
    let people = json!({"additions": PEOPLE.map(wire::enrollment).collect::<Vec<_>>()});
    let enrollments_path = format!("/api/v1/sites/{SITE}/enrollments");
    let result = first_box
        .request("POST", &enrollments_path, Some(&people))
        .await;
    result.context("no node takes the enrolments; is `umbel dev` running?")?;

    for face_box in &boxes {
        face_box.register().await?;
    }
    let server = first_box.server;
    let people_count = PEOPLE.len();
    println!(
        "{} boxes at {SITE} know {people_count} people. Look at http://{server}/events",
        args.boxes
    );

    let mut tasks = JoinSet::new();
    let started_at = Instant::now();
    for face_box in boxes {
        tasks.spawn(face_box.clone().send_heartbeats());
        tasks.spawn(face_box.clone().sync());
        tasks.spawn(face_box.send_events(args.every, args.batch));
    }
    let timer = async {
        sleep(args.duration.unwrap_or(Duration::MAX)).await;
        Ok(())
    };
    // Ctrl-C is the normal way to stop.
    drop(until_interrupted(timer).await);
    tasks.shutdown().await;

    let [accepted, repeated, lost] =
        [&counts.accepted, &counts.repeated, &counts.lost].map(|count| count.load(Relaxed));
    let rate = accepted as f64 / started_at.elapsed().as_secs_f64();
    println!("{accepted} events accepted ({rate:.1} a second), {repeated} sent twice, {lost} lost");
    ensure!(lost == 0, "events were lost");
    Ok(())
}
