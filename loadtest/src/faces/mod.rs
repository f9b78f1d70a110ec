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
        let all = nodes
            .iter()
            .filter_map(|node| node.get("http")?.as_str()?.parse().ok());
        Ok(all.collect())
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
    let since = UNIX_EPOCH.elapsed().unwrap_or_default();
    Timestamp::from_millis(u64::try_from(since.as_millis()).unwrap_or_default())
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
        let body = body.map(Value::to_string).unwrap_or_default();
        let mut pauses = RETRY_DELAYS.into_iter();
        loop {
            let asked = request_async(self.server, method, path, &headers, body.as_bytes());
            let (why, wanted) = match timeout(REQUEST_TIMEOUT, asked).await {
                Ok(Ok(answer)) if answer.status < 300 => return Ok(answer),
                Ok(Ok(answer)) => {
                    let why = format!("{} {}", answer.status, answer.text());
                    let is_transient = [429, 500, 502, 503, 504].contains(&answer.status);
                    ensure!(is_transient, "{path}: {why}");
                    (
                        why,
                        answer
                            .header("retry-after")
                            .and_then(|text| text.parse().ok()),
                    )
                },
                Ok(Err(error)) => (error.to_string(), None),
                Err(late) => (late.to_string(), None),
            };
            let Some(pause) = pauses.next() else {
                bail!("{}{path}: {why}", self.server);
            };
            sleep(Duration::from_secs(wanted.unwrap_or(pause))).await;
        }
    }

    /// Registers the box, as an operator would.
    async fn install(&self) -> Result<()> {
        let record = json!({"type": "face-box", "site": SITE});
        let path = format!("/api/v1/devices/{}", self.id);
        self.request("PUT", &path, Some(&record)).await.map(drop)
    }

    async fn send_heartbeats(self) {
        loop {
            let (path, words) = (
                self.generation.heartbeat_path(&self.id),
                wire::heartbeat(now()),
            );
            if let Err(why) = self.request("POST", &path, Some(&words)).await {
                eprintln!("{}: {why}", self.id);
            }
            sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    async fn sync(self) {
        let mut version = 0;
        loop {
            let (path, id) = (self.generation.sync_path(), &self.id);
            let path = format!("{path}?device_id={id}&since_version={version}&model=ArcFace");
            match self.request("GET", &path, None).await {
                Ok(answer) => {
                    let told = answer.json().get("sync_version").and_then(Value::as_u64);
                    version = told.unwrap_or(version);
                },
                Err(why) => eprintln!("{id}: {why}"),
            }
            sleep(SYNC_INTERVAL).await;
        }
    }

    async fn send_events(self, every: Duration, batch: u16) {
        for round in 1_u64.. {
            let (path, body) = self.generation.events(&self.id, batch, now());
            let answer = self.request("POST", path, Some(&body)).await;
            let answer = answer
                .inspect_err(|why| eprintln!("{}: {why}", self.id))
                .ok();
            let accepted = answer.and_then(|answer| answer.json().get("accepted")?.as_u64());
            let accepted = accepted.unwrap_or_default();
            self.counts.accepted.fetch_add(accepted, Relaxed);
            self.counts
                .lost
                .fetch_add(u64::from(batch).saturating_sub(accepted), Relaxed);
            // Simulate a retry after a lost response.
            if round % 10 == 0 && self.request("POST", path, Some(&body)).await.is_ok() {
                self.counts.repeated.fetch_add(batch.into(), Relaxed);
            }
            sleep(every.mul_f64(rand::random_range(0.5..1.5))).await;
        }
    }
}

pub(crate) async fn run(args: FacesArgs) -> Result<()> {
    let (counts, servers) = (Arc::<Counts>::default(), args.servers()?);
    let ways = Generation::ALL
        .into_iter()
        .cycle()
        .zip(servers.into_iter().cycle());
    let boxes = (1..=args.boxes)
        .zip(ways)
        .map(|(number, (generation, server))| FaceBox {
            id: format!("face-box-{number}"),
            generation,
            server,
            counts: Arc::clone(&counts),
        });
    let boxes: Vec<_> = boxes.collect();
    let first = boxes.first().context("the ports file names no `http`")?;
    let people = json!({"additions": PEOPLE.map(wire::enrollment).collect::<Vec<_>>()});
    let enrollments = format!("/api/v1/sites/{SITE}/enrollments");
    let enrolled = first.request("POST", &enrollments, Some(&people)).await;
    enrolled.context("no node takes the enrolments; is `umbel dev` running?")?;
    for one in &boxes {
        one.install().await?;
    }
    let (server, known) = (first.server, PEOPLE.len());
    println!(
        "{} boxes at {SITE} know {known} people. Look at http://{server}/events",
        args.boxes
    );
    let (mut tasks, began) = (JoinSet::new(), Instant::now());
    for one in boxes {
        tasks.spawn(one.clone().send_heartbeats());
        tasks.spawn(one.clone().sync());
        tasks.spawn(one.send_events(args.every, args.batch));
    }
    let played = async {
        sleep(args.duration.unwrap_or(Duration::MAX)).await;
        Ok(())
    };
    // Ctrl-C is the normal way to stop.
    drop(until_interrupted(played).await);
    tasks.shutdown().await;
    let [accepted, repeated, lost] =
        [&counts.accepted, &counts.repeated, &counts.lost].map(|count| count.load(Relaxed));
    let rate = accepted as f64 / began.elapsed().as_secs_f64();
    println!("{accepted} events accepted ({rate:.1} a second), {repeated} sent twice, {lost} lost");
    ensure!(lost == 0, "events were lost");
    Ok(())
}
