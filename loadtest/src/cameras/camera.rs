//! A simulated camera. It fetches its configuration and certificate, connects, handles commands and
//! reports activity.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, UNIX_EPOCH},
};

use anyhow::{Context as _, Result};
use rumqttc::mqttbytes::{
    QoS,
    v4::{LastWill, Packet, Publish},
};
use serde_json::{Value, json};
use tokio::{
    sync::Semaphore,
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval, interval_at, sleep},
};

use super::{
    footage::{self, Footage},
    https::{self, Https, text},
};
use crate::{backoff::Backoff, client::Client};

const KEEP_ALIVE: Duration = Duration::from_mins(2);
/// Real cameras use ten minutes, which is too long for a demo. Status messages also replace pings.
const STATUS_INTERVAL: Duration = Duration::from_mins(1);
const REBOOT_DURATION: Duration = Duration::from_secs(3);
/// Longer than a Telegram notification waits for its picture.
const LATE_PICTURE_DELAY: Duration = Duration::from_secs(6);
/// Cameras that start at the same time.
const STARTING_MAX: usize = 16;

/// State shared by all cameras.
pub(super) struct Fleet {
    /// `host:port` of the camera port of each node.
    servers: Vec<String>,
    https: Https,
    footage: Footage,
    pub(super) cameras: usize,
    activity_interval: Duration,
    /// Print each step.
    is_verbose: bool,
    start_permits: Semaphore,
    /// The cameras generate activity events.
    pub(super) is_active: AtomicBool,
    pub(super) connects: AtomicUsize,
    pub(super) recordings: AtomicUsize,
    pub(super) failures: AtomicUsize,
}

impl Fleet {
    pub(super) fn new(
        servers: Vec<String>,
        https: Https,
        footage: Footage,
        cameras: usize,
        activity_interval: Duration,
    ) -> Arc<Self> {
        Arc::new(Self {
            servers,
            https,
            footage,
            cameras,
            activity_interval,
            is_verbose: cameras <= 12,
            start_permits: Semaphore::new(STARTING_MAX),
            is_active: AtomicBool::new(true),
            connects: AtomicUsize::new(0),
            recordings: AtomicUsize::new(0),
            failures: AtomicUsize::new(0),
        })
    }

    /// Runs all cameras until the set is dropped.
    pub(super) fn spawn_all(self: &Arc<Self>) -> JoinSet<()> {
        let cameras = (0..self.cameras).map(|number| Camera {
            fleet: Arc::clone(self),
            id: id(number),
            number,
        });
        cameras.map(|camera| Box::pin(camera.run())).collect()
    }

    /// Fetches a camera's configuration.
    pub(super) async fn configuration(&self, number: usize) -> Result<Value> {
        let server = self
            .servers
            .iter()
            .cycle()
            .nth(number)
            .context("no server")?;
        let url = format!("https://{server}/hivecam/{}", id(number));
        self.https.request("GET", &url, &[], b"").await
    }
}

/// The id of a camera: 32 digits, the same in each run.
pub(super) fn id(number: usize) -> String {
    format!("CA{:030X}", number + 1)
}

#[derive(Clone)]
struct Camera {
    fleet: Arc<Fleet>,
    id: String,
    number: usize,
}

/// A camera that is connected.
struct Session {
    client: Client,
    configuration: Arc<Value>,
    /// Reset by a reboot, after which the server sends it again.
    mode: String,
}

/// An activity that a camera detected.
#[derive(Clone)]
struct Activity {
    id: String,
    /// Sequence number, starting at the camera's number.
    sequence: usize,
    ended_at: u64,
}

fn unix_seconds() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_secs())
}

impl Camera {
    async fn run(self) {
        let mut backoff = Backoff::new();
        loop {
            let session = Box::pin(self.start()).await;
            let result = match session {
                Ok(session) => {
                    backoff.succeeded();
                    Box::pin(self.serve(session)).await
                },
                Err(error) => Err(error),
            };

            match result {
                Ok(()) => sleep(REBOOT_DURATION).await,
                Err(error) => {
                    self.record_failure(&error);
                    sleep(backoff.after_failure()).await;
                },
            }
        }
    }

    async fn start(&self) -> Result<Session> {
        let fleet = &self.fleet;
        let id = &self.id;
        let _permit = fleet.start_permits.acquire().await;
        let configuration = fleet.configuration(self.number).await?;
        let url = format!(
            "{}/hivecam/cert/{id}",
            text(&configuration, "/certificateServerUrl")?
        );
        let credentials = fleet.https.request("GET", &url, &[], b"").await?;
        let target = https::broker(&configuration, &credentials).await?;

        let will_payload =
            json!({ "status": "disconnected", "timestamp": unix_seconds() }).to_string();
        let will = text(&configuration, "/mqtt/topics/disconnect")?;
        let will = Some(LastWill::new(will, will_payload, QoS::AtLeastOnce, false));
        let source = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        let mut client = Client::connect_with_will(&target, source, id, KEEP_ALIVE, will).await?;
        let command_topic = text(&configuration, "/mqtt/topics/subscribe")?;
        client.subscribe(&format!("{command_topic}/#")).await?;

        let mut session = Session {
            client,
            configuration: Arc::new(configuration),
            mode: "ARMED".to_owned(),
        };
        let device = json!({ "softwareVersion": "V0_0_00_117", "hardwareVersion": "VBC01", "deviceType": "hive-cam" });
        let address = format!("192.0.2.{}", 10 + self.number % 240);
        let hello = json!({ "status": "connected", "timestamp": unix_seconds(), "clientId": id, "ipAddress": address, "device": device });
        session.send("connect", "", &hello).await?;
        session.publish_state().await?;

        fleet.connects.fetch_add(1, Relaxed);
        self.log("is connected");
        Ok(session)
    }

    /// Runs until a reboot command. The camera then closes the connection without DISCONNECT, so
    /// its will is published.
    async fn serve(&self, mut session: Session) -> Result<()> {
        let fleet = &self.fleet;
        let started_at = Instant::now();
        let initial_delay = fleet
            .activity_interval
            .mul_f64(self.number as f64 / fleet.cameras as f64);
        let mut activity_ticks = interval_at(started_at + initial_delay, fleet.activity_interval);
        activity_ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut status_ticks = interval(STATUS_INTERVAL);
        let mut uploads = JoinSet::new();
        let mut sequence = self.number;

        loop {
            tokio::select! {
                packet = session.client.next() => if let Packet::Publish(command) = packet?
                    && self.handle_command(&mut session, &command).await?
                {
                    return Ok(());
                },
                _ = status_ticks.tick() => session.publish_status(started_at.elapsed()).await?,
                _ = activity_ticks.tick() => if session.mode == "ARMED" && fleet.is_active.load(Relaxed) {
                    let activity = Activity::new(sequence);
                    sequence += 1;
                    if !activity.is_reported_after_upload() {
                        self.report(&mut session, &activity).await?;
                    }
                    uploads.spawn(Box::pin(self.clone().upload_all(Arc::clone(&session.configuration), activity)));
                },
                Some(Ok(activity)) = uploads.join_next() => if activity.is_reported_after_upload() {
                    self.report(&mut session, &activity).await?;
                },
            }
        }
    }

    /// Handles a command. Returns whether the camera must reboot.
    async fn handle_command(&self, session: &mut Session, command: &Publish) -> Result<bool> {
        if command.qos == QoS::AtLeastOnce {
            session.client.acknowledge(command.pkid).await?;
        }

        let payload: Value = serde_json::from_slice(&command.payload).unwrap_or_default();
        let name = command.topic.splitn(4, '/').nth(3).unwrap_or_default();
        let mode = text(&payload, "/mode")
            .ok()
            .filter(|_| name == "system/setmode");
        self.log(format!("obeys {name} {}", mode.unwrap_or_default()).trim());

        if let Some(mode) = mode {
            mode.clone_into(&mut session.mode);
            session.publish_state().await?;
        }
        Ok(name == "system/reboot")
    }

    fn thumbnail(&self, activity: &Activity) -> (&'static str, &[u8]) {
        let thumbnails = &self.fleet.footage.thumbnails;
        let thumbnail = thumbnails.get(activity.sequence % thumbnails.len());
        thumbnail.map_or(("MOTION", &[]), |(kind, zip)| (kind, zip))
    }

    async fn report(&self, session: &mut Session, activity: &Activity) -> Result<()> {
        let id = &activity.id;
        let kind = self.thumbnail(activity).0;
        let started_at = activity.ended_at - footage::SECONDS;
        let confidence = f64::from(rand::random_range(70..100)) / 100.0;
        let start = json!({ "eventId": id, "activityType": kind, "timestamp": started_at, "confidence": confidence });
        session.send("publish", "/activity/start", &start).await?;
        let stop = json!({ "eventId": id, "timestamp": activity.ended_at });
        session.send("publish", "/activity/stop", &stop).await
    }

    async fn upload_all(self, configuration: Arc<Value>, activity: Activity) -> Activity {
        let (kind, thumbnail) = self.thumbnail(&activity);
        let uploads = async {
            if activity.has_late_picture() {
                sleep(LATE_PICTURE_DELAY).await;
            }
            self.upload(&configuration, &activity, "thumbnail", 1, thumbnail)
                .await?;
            self.upload(
                &configuration,
                &activity,
                "activity",
                0,
                &self.fleet.footage.recording,
            )
            .await
        };

        match uploads.await {
            Ok(()) => {
                self.fleet.recordings.fetch_add(1, Relaxed);
                self.log(&format!("uploaded {kind} {}", activity.id));
            },
            Err(error) => self.record_failure(&error),
        }
        activity
    }

    async fn upload(
        &self,
        configuration: &Value,
        activity: &Activity,
        category: &str,
        part: u8,
        archive: &[u8],
    ) -> Result<()> {
        let metadata = [
            ("x-amz-meta-sourceId", self.id.as_str()),
            ("x-amz-meta-eventId", &activity.id),
            ("x-amz-meta-activityType", self.thumbnail(activity).0),
        ];
        let request = json!({
            "fileName": format!("{}-1-{part}.zip", activity.id),
            "category": category,
            "metadata": metadata.into_iter().collect::<Value>(),
        });

        let url = format!(
            "{}/presignedUploadUrl",
            text(configuration, "/fileUploadServerUrl")?
        );
        let https = &self.fleet.https;
        let headers = [("Content-Type", "application/json")];
        let response = https
            .request("POST", &url, &headers, request.to_string().as_bytes())
            .await?;
        https
            .request("PUT", text(&response, "/url")?, &metadata, archive)
            .await
            .map(drop)
    }

    fn log(&self, message: &str) {
        if self.fleet.is_verbose {
            println!("camera {} {message}", self.number + 1);
        }
    }

    fn record_failure(&self, error: &anyhow::Error) {
        let earlier_failures = self.fleet.failures.fetch_add(1, Relaxed);
        if self.fleet.is_verbose || earlier_failures < 10 {
            eprintln!("camera {}: {error:#}", self.number + 1);
        }
    }
}

impl Session {
    /// Publishes to a subtopic of a configured topic.
    async fn send(&mut self, topic: &str, suffix: &str, message: &Value) -> Result<()> {
        let topic =
            text(&self.configuration, &format!("/mqtt/topics/{topic}"))?.to_owned() + suffix;
        let message = message.to_string();
        self.client
            .publish(&topic, QoS::AtLeastOnce, message.as_bytes())
            .await
            .map(drop)
    }

    async fn publish_state(&mut self) -> Result<()> {
        let state = json!({ "status": "online", "mode": self.mode, "timestamp": unix_seconds() });
        self.send("publish", "/camera/state", &state).await
    }

    async fn publish_status(&mut self, uptime: Duration) -> Result<()> {
        let status = json!({
            "status": "online",
            "timestamp": unix_seconds(),
            "uptime": uptime.as_secs(),
            "temperature": f64::from(rand::random_range(390..430)) / 10.0,
            "battery": { "level": 100, "voltage": 5.0, "chargingStatus": "CHARGING" },
            "radio": { "signalStrength": rand::random_range(-70..-50), "networkType": "WIFI" },
        });
        self.send("status", "", &status).await
    }
}

impl Activity {
    fn new(sequence: usize) -> Self {
        let mut id = format!("{:032x}", rand::random::<u128>());
        for index in [20, 16, 12, 8] {
            id.insert(index, '-');
        }
        let ended_at = unix_seconds();
        Self {
            id,
            sequence,
            ended_at,
        }
    }

    /// Simulates files that arrive before their event message.
    const fn is_reported_after_upload(&self) -> bool {
        self.sequence % 5 == 3
    }

    /// Simulates a picture that arrives after the notification.
    const fn has_late_picture(&self) -> bool {
        self.sequence % 5 == 4
    }
}
