//! `umbel dev --demo`: a fleet in several regions that moves and partly fails, so that every page of the console has something
//! to show. It uses the API and MQTT as anybody would, and leaves alone what is there already.

mod fleet;
mod sensors;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Value, json};
use tokio::{
    sync::{Semaphore, watch},
    task::JoinSet,
    time::{sleep, timeout},
};

use self::fleet::{DARK_SITE, Fault, Profile, SITES};
pub(super) use self::sensors::Sensors;
use super::simulate::{self, Device};
use umbel_ctl::commands::client::{Client, Method, Reply};

/// Devices that are registered at a time.
const AT_ONCE: usize = 32;
/// Reports of all devices in a second: a large fleet reports less often.
const REPORTS_PER_SECOND: usize = 200;
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// From the last registration to the first outage.
const FIRST_OUTAGE_AFTER: Duration = Duration::from_secs(15);
const OUTAGE: Duration = Duration::from_mins(10);
const BETWEEN_OUTAGES: Duration = Duration::from_mins(5);
/// How long a device that flaps is there, and away.
const FLAP: (Duration, Duration) = (Duration::from_secs(12), Duration::from_secs(5));

/// What the newcomer is told of it.
pub(super) fn welcome(devices: usize) -> String {
    format!(
        "Demo fleet: {devices} devices at {} sites. Some fail on purpose: the site {} loses its uplink every quarter of an hour.",
        SITES.len(),
        DARK_SITE.name
    )
}

/// Registers the fleet at the API of a node and plays it until the future is dropped.
pub(super) async fn play(devices: usize, api: SocketAddr, brokers: Vec<SocketAddr>) {
    let Ok(client) = Client::new(&format!("http://{api}")).map(Arc::new) else {
        return;
    };
    raise_open_files();
    for site in &SITES {
        define(&client, "sites", site.name, site.spec()).await;
    }
    let versions = json!({
        "v1.0": { "setpoint": 21, "interval": 30 },
        "v1.1": { "setpoint": 20, "interval": 30, "night_setback": true },
    });
    let thermostats = json!({ "type": "thermostat", "active": "v1.0", "versions": versions });
    define(&client, "configurations", "thermostats", thermostats).await;
    let units = json!({
        "temperature": "°C", "humidity": "%", "rssi": "dBm", "power": "W",
        "voltage": "V", "cpu": "%", "battery": "%", "speed": "km/h",
    });
    define(&client, "streams", "telemetry", json!({ "units": units })).await;

    let interval = Duration::from_secs((devices / REPORTS_PER_SECOND) as u64);
    let interval = interval.max(simulate::REPORT_EVERY);
    let (uplink, has_uplink) = watch::channel(true);
    let turns = Arc::new(Semaphore::new(AT_ONCE));
    let mut tasks = JoinSet::new();
    for profile in (1..=devices).map(Profile::of) {
        let turn = Arc::clone(&turns).acquire_owned().await;
        let (client, has_uplink) = (Arc::clone(&client), has_uplink.clone());
        let brokers = simulate::rotated(&brokers, profile.number);
        tasks.spawn(async move {
            let id = simulate::name(profile.number);
            Box::pin(register(&client, &id, &profile)).await;
            drop(turn);
            let device = Device::with_sensors(id, Sensors::new(profile, interval));
            Box::pin(live(device, profile.fault, &brokers, has_uplink)).await;
        });
    }
    sleep(FIRST_OUTAGE_AFTER).await;
    loop {
        uplink.send_replace(false);
        sleep(OUTAGE).await;
        uplink.send_replace(true);
        sleep(BETWEEN_OUTAGES).await;
    }
}

/// A connection that is dropped ends without a goodbye, as when a cable is pulled.
async fn live(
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
                let lost = async { drop(has_uplink.wait_for(|is_up| !is_up).await) };
                tokio::select! {
                    () = device.run(brokers) => {},
                    () = lost => {},
                }
            }
        },
    }
}

/// Makes a resource of the catalog, unless there is one of this name.
async fn define(client: &Client, kind: &str, name: &str, spec: Value) {
    let resource = json!({ "name": name, "spec": spec });
    if ask(client, Method::GET, &["api", "v1", kind, name], None)
        .await
        .status
        == 404
    {
        ask(client, Method::POST, &["api", "v1", kind], Some(&resource)).await;
    }
}

/// Says what a device is, unless somebody has.
async fn register(client: &Client, id: &str, profile: &Profile) {
    let path = ["api", "v1", "devices", id];
    let known = ask(client, Method::GET, &path, None).await;
    if known.status == 404 || known.body.get("site").is_none_or(Value::is_null) {
        ask(client, Method::PUT, &path, Some(&profile.record())).await;
    }
}

/// Asks until the node can answer: shards get their owners and copies just now.
async fn ask(client: &Client, method: Method, path: &[&str], body: Option<&Value>) -> Reply {
    loop {
        let text = body.map(Value::to_string);
        match client.ask(method.clone(), path, &[], text, None).await {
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
