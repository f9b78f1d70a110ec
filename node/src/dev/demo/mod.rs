//! `umbel dev --demo`: a multi-region fleet with moving and failing devices, so that every console
//! page has data. It uses only the public API and MQTT, and changes no existing resource except its authorizer.

pub(super) mod customers;
mod fleet;
mod heat_pumps;
mod sensors;
mod workers;
mod zigbee;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Value, json};
use tokio::{
    sync::{Semaphore, mpsc, watch},
    task::JoinSet,
    time::{sleep, timeout},
};

use self::fleet::{Fault, OUTAGE_SITE, Profile, SITES};
pub(super) use self::sensors::Sensors;
use super::simulate::{self, Device};
use crate::clock::SystemClock;
use umbel_actors::ports::Clock as _;
use umbel_ctl::commands::client::{Client, Method, Reply};

const REGISTRATION_CONCURRENCY: usize = 32;
/// Fleet-wide report rate. Devices in a large fleet report less often.
const REPORTS_PER_SECOND: usize = 200;
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// An upload fails while nodes are still joining.
const UPLOAD_ATTEMPTS: usize = 10;
/// Delay between the last registration and the first outage.
const FIRST_OUTAGE_AFTER: Duration = Duration::from_secs(15);
/// Longer than the console's end-to-end tests may run, because several of them need the outage.
const OUTAGE: Duration = Duration::from_mins(55);
const BETWEEN_OUTAGES: Duration = Duration::from_mins(5);
/// The online and offline durations of a flapping device.
const FLAP: (Duration, Duration) = (Duration::from_secs(12), Duration::from_secs(5));
/// The number of the thermostat whose shadow has a mistake to undo.
const MISCONFIGURED_DEVICE: usize = 6;
/// Gives the device time to follow each change.
const BETWEEN_EDITS: Duration = Duration::from_secs(2);
/// Bounds the work at the start of a large demo.
const DEVICES_WITH_HISTORY: usize = 240;

/// Returns the banner line for the demo fleet.
pub(super) fn startup_message(device_count: usize) -> String {
    format!(
        "Demo fleet: {} devices, {device_count} of them at {} sites. Some fail on purpose: the site {} has no uplink for most of each hour.",
        device_count + zigbee::DEVICES + heat_pumps::DEVICES + customers::DEVICES,
        SITES.len(),
        OUTAGE_SITE.name
    )
}

/// Registers the fleet through a node's API and simulates it until the future is dropped.
pub(super) async fn run_demo(device_count: usize, api: SocketAddr, brokers: Vec<SocketAddr>) {
    let Ok(client) = Client::new(&format!("http://{api}")).map(Arc::new) else {
        return;
    };

    raise_open_files();
    Box::pin(heat_pumps::create_catalog(&client)).await;
    Box::pin(create_catalog(&client)).await;

    let interval = Duration::from_secs((device_count / REPORTS_PER_SECOND) as u64);
    let interval = interval.max(simulate::REPORT_INTERVAL);
    let (uplink, has_uplink) = watch::channel(true);
    let permits = Arc::new(Semaphore::new(REGISTRATION_CONCURRENCY));
    let (new_device_sender, new_devices) = mpsc::channel(DEVICES_WITH_HISTORY);
    let mut tasks = JoinSet::new();

    for profile in (1..=device_count).map(Profile::for_number) {
        let permit = Arc::clone(&permits).acquire_owned().await;
        let client = Arc::clone(&client);
        let has_uplink = has_uplink.clone();
        let brokers = simulate::rotated(&brokers, profile.number);
        let new_device_sender = new_device_sender.clone();
        tasks.spawn(async move {
            let id = simulate::name(profile.number);
            let is_new = Box::pin(register(&client, &id, &profile)).await;
            if is_new
                && profile.number <= DEVICES_WITH_HISTORY
                && profile.fault != Some(Fault::NeverConnects)
            {
                new_device_sender.send(profile).await.unwrap_or_default();
            }
            drop(permit);
            let device = Device::with_sensors(id, Sensors::new(profile, interval));
            Box::pin(run_device(device, profile.fault, &brokers, has_uplink)).await;
        });
    }

    tasks.spawn(Box::pin(publish_past_days(
        Arc::clone(&client),
        new_devices,
    )));
    for number in 1..=heat_pumps::DEVICES {
        let client = Arc::clone(&client);
        let brokers = simulate::rotated(&brokers, number);
        tasks.spawn(async move { Box::pin(heat_pumps::run(&client, number, &brokers)).await });
    }
    let pool_brokers = brokers.clone();
    tasks.spawn(async move { Box::pin(workers::run_pool(&pool_brokers)).await });
    let bridge_client = Arc::clone(&client);
    tasks.spawn(async move { Box::pin(zigbee::run_bridge(&bridge_client, &brokers)).await });

    tokio::join!(
        sleep(FIRST_OUTAGE_AFTER),
        Box::pin(upload_firmware(&client)),
        Box::pin(write_shadow_history(&client, device_count))
    );
    loop {
        uplink.send_replace(false);
        sleep(OUTAGE).await;
        uplink.send_replace(true);
        sleep(BETWEEN_OUTAGES).await;
    }
}

async fn create_catalog(client: &Client) {
    for site in &SITES {
        create_if_missing(client, "sites", site.name, site.spec()).await;
    }
    let versions = json!({
        "v1.0": { "setpoint": 21, "interval": 30 },
        "v1.1": { "setpoint": 20, "interval": 30, "night_setback": true },
    });
    let thermostats = json!({ "type": "thermostat", "active": "v1.0", "versions": versions });
    create_if_missing(client, "configurations", "thermostats", thermostats).await;
    create_if_missing(client, "types", "thermostat", thermostat_type()).await;
    let units = json!({
        "temperature": "°C", "humidity": "%", "rssi": "dBm", "power": "W",
        "voltage": "V", "cpu": "%", "battery": "%", "speed": "km/h",
    });
    create_if_missing(client, "streams", "telemetry", json!({ "units": units })).await;

    let group = json!({
        "description": "Thermostats that get new firmware first",
        "query": "type:thermostat AND site:berlin-plant",
    });
    create_if_missing(client, "groups", "early-adopters", group).await;
    let rule = json!({
        "description": "Republishes the readings of devices with a poor connection",
        "sql": "SELECT topic(3) AS device, rssi FROM 'umbel/devices/+/telemetry' WHERE rssi < -63",
        "actions": [{ "type": "republish", "topic": "demo/weak-signal", "qos": 1 }],
    });
    create_if_missing(client, "rules", "weak-signal", rule).await;
}

/// Publishes a day of telemetry for each device. One request at a time leaves the nodes responsive.
async fn publish_past_days(client: Arc<Client>, mut devices: mpsc::Receiver<Profile>) {
    while let Some(profile) = devices.recv().await {
        publish_past_day(&client, &simulate::name(profile.number), &profile).await;
    }
}

async fn publish_past_day(client: &Client, id: &str, profile: &Profile) {
    let now = SystemClock::start().wall();
    let message = json!({
        "topic": format!("umbel/devices/{id}/telemetry"),
        "payload": json!(sensors::past_day(profile, now)).to_string(),
        "qos": 1,
    });
    let path = ["api", "v1", "messages"];
    request_with_retry(client, Method::POST, &path, Some(&message)).await;
}

/// Runs a device with its fault. Dropped connections close without a DISCONNECT, as in a network
/// failure.
async fn run_device(
    mut device: Device,
    fault: Option<Fault>,
    brokers: &[SocketAddr],
    mut has_uplink: watch::Receiver<bool>,
) {
    match fault {
        None => device.run(brokers).await,
        Some(Fault::NeverConnects) => {},
        Some(Fault::InMaintenance) => drop(timeout(FLAP.0, device.run(brokers)).await),
        Some(Fault::Flaps) => loop {
            drop(timeout(FLAP.0, device.run(brokers)).await);
            sleep(FLAP.1).await;
        },
        Some(Fault::Outage) => {
            while has_uplink.wait_for(|is_up| *is_up).await.is_ok() {
                let uplink_lost = async { drop(has_uplink.wait_for(|is_up| !is_up).await) };
                tokio::select! {
                    () = device.run(brokers) => {},
                    () = uplink_lost => {},
                }
            }
        },
    }
}

/// Creates a catalog resource unless it exists.
async fn create_if_missing(client: &Client, kind: &str, name: &str, spec: Value) {
    let resource = json!({ "name": name, "spec": spec });
    if request_with_retry(client, Method::GET, &["api", "v1", kind, name], None)
        .await
        .status
        == 404
    {
        request_with_retry(client, Method::POST, &["api", "v1", kind], Some(&resource)).await;
    }
}

fn thermostat_type() -> Value {
    let properties = json!({
        "setpoint": { "title": "Setpoint", "description": "Target temperature in °C", "type": "number", "minimum": 5, "maximum": 35 },
        "mode": { "title": "Mode", "type": "string", "enum": ["heat", "cool", "off"] },
        "night_setback": { "title": "Night setback", "type": "boolean" },
    });
    json!({ "shadows": { "$classic": { "desired": { "type": "object", "properties": properties } } } })
}

/// Edits the desired state of one thermostat, unless it has a history.
async fn write_shadow_history(client: &Client, device_count: usize) {
    let id = simulate::name(MISCONFIGURED_DEVICE);
    let shadow_path = ["api", "v1", "devices", &id, "shadows", "$classic"];
    let versions_path = [&shadow_path[..], &["versions"]].concat();
    let history = request_with_retry(client, Method::GET, &versions_path, None).await;
    if device_count < MISCONFIGURED_DEVICE || history.body.pointer("/items/0").is_some() {
        return;
    }

    for desired in [
        json!({ "setpoint": 21, "mode": "heat" }),
        json!({ "night_setback": true }),
        json!({ "setpoint": 35 }),
    ] {
        sleep(BETWEEN_EDITS).await;
        let body = json!({ "desired": desired });
        request_with_retry(client, Method::PATCH, &shadow_path, Some(&body)).await;
    }
}

/// Uploads an example artifact unless it exists.
async fn upload_firmware(client: &Client) {
    let artifact_path = ["api", "v1", "artifacts", "thermostat-2.2.0"];
    if request_with_retry(client, Method::GET, &artifact_path, None)
        .await
        .status
        != 404
    {
        return;
    }

    let path = [&artifact_path[..], &["content"]].concat();
    let firmware = b"simulated thermostat firmware\n".repeat(4_000);
    let query = [
        ("version", "2.2.0".to_owned()),
        ("sha256", umbel_pki::sha256_hex(&firmware)),
        ("device_types", "thermostat".to_owned()),
    ];

    for attempt in 1..=UPLOAD_ATTEMPTS {
        match client.upload(&path, &query, firmware.clone().into()).await {
            Ok(_) => return,
            Err(error) if attempt == UPLOAD_ATTEMPTS => {
                tracing::warn!(?error, "cannot upload the demo's firmware");
            },
            Err(_) => sleep(RETRY_AFTER).await,
        }
    }
}

/// Registers a device's attributes unless it already has a site. Returns whether the device is new.
async fn register(client: &Client, id: &str, profile: &Profile) -> bool {
    let path = ["api", "v1", "devices", id];
    let existing = request_with_retry(client, Method::GET, &path, None).await;
    if existing.status == 404 || existing.body.get("site").is_none_or(Value::is_null) {
        request_with_retry(client, Method::PUT, &path, Some(&profile.record())).await;
    }
    if existing.status == 404 && profile.fault == Some(Fault::InMaintenance) {
        let replace = [&path[..], &["binding", "replace"]].concat();
        request_with_retry(client, Method::POST, &replace, Some(&json!({}))).await;
    }
    existing.status == 404
}

/// Retries until the node can respond, since shards are still getting their owners and replicas.
async fn request_with_retry(
    client: &Client,
    method: Method,
    path: &[&str],
    body: Option<&Value>,
) -> Reply {
    loop {
        let text = body.map(Value::to_string);
        match client.request(method.clone(), path, &[], text, None).await {
            Ok(reply) if reply.status < 500 && reply.status != 429 => {
                if body.is_some() && reply.status >= 400 {
                    tracing::warn!(?path, answer = %reply.body, "a request to set up the demo fleet was rejected");
                }
                return reply;
            },
            Ok(_) | Err(_) => sleep(RETRY_AFTER).await,
        }
    }
}

/// Each device is a socket of this process, and 1,024 is the usual soft limit.
fn raise_open_files() {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        ..limit
    };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::debug!(%error, "cannot raise the open file limit");
    }
}
