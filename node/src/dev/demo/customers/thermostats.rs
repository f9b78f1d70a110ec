//! Thermostats with a claim code on their label. The first one has an owner and a guest.

use std::{net::SocketAddr, time::Duration};

use serde_json::{Value, json};
use tokio::{task::JoinSet, time::sleep};
use umbel_ctl::commands::client::{Client, Method};

use crate::dev::{
    demo::{RETRY_AFTER, Sensors, fleet::Profile, publish_past_day, request_with_retry},
    simulate::{self, Device},
};

pub(in crate::dev::demo) const DEVICES: usize = 5;
pub(super) const OWNER: &str = "anna";
pub(super) const GUEST: &str = "ben";
const ID_PREFIX: &str = "thermostat-";
/// Short, because a customer's chart starts at their claim.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
const DEFAULT_SETPOINT: u8 = 21;
/// A node rejects the guest's token until it has applied the new authorizer.
const CLAIM_ATTEMPTS: usize = 10;

fn id(number: usize) -> String {
    format!("{ID_PREFIX}{number}")
}

fn claim_code(number: usize) -> String {
    format!("DEMO-CODE-{number:04}")
}

/// Registers the thermostats that do not exist, and adds the simulation of all to `tasks`.
pub(super) async fn start(
    client: &Client,
    guest_client: &Client,
    brokers: &[SocketAddr],
    tasks: &mut JoinSet<()>,
) {
    // The first device of the fleet is a thermostat.
    let profile = Profile::for_number(1);
    for number in 1..=DEVICES {
        let id = id(number);
        let path = ["api", "v1", "devices", &id];
        let existing = request_with_retry(client, Method::GET, &path, None).await;
        if existing.status == 404 {
            Box::pin(register(client, number)).await;
            Box::pin(publish_past_day(client, &id, &profile)).await;
            if number == 1 {
                Box::pin(share(client, guest_client, &id)).await;
            }
        }

        // After a restart, the shadow has no delta from which the device could learn its setpoint.
        let shadow_path = [&path[..], &["shadows", "$classic"]].concat();
        let shadow = request_with_retry(client, Method::GET, &shadow_path, None).await;
        let mut device = Device::with_sensors(id, Sensors::with_room(profile, REPORT_INTERVAL));
        device.apply_settings(shadow.body.get("desired"));

        let brokers = simulate::rotated(brokers, number);
        tasks.spawn(async move { device.run(&brokers).await });
    }
}

async fn register(client: &Client, number: usize) {
    let id = id(number);
    let path = ["api", "v1", "devices", &id];
    let record = json!({ "type": "thermostat" });
    request_with_retry(client, Method::PUT, &path, Some(&record)).await;

    let shadow_path = [&path[..], &["shadows", "$classic"]].concat();
    let update = json!({ "desired": { "setpoint": DEFAULT_SETPOINT } });
    request_with_retry(client, Method::PATCH, &shadow_path, Some(&update)).await;

    // The response reports an unavailable shard as the error of an item.
    let codes_path = ["api", "v1", "claim-codes"];
    let codes = json!({ "devices": [{ "id": id, "code": claim_code(number) }], "replace": true });
    loop {
        let reply = request_with_retry(client, Method::POST, &codes_path, Some(&codes)).await;
        if reply.body.pointer("/items/0/error").is_none() {
            return;
        }
        sleep(RETRY_AFTER).await;
    }
}

async fn share(client: &Client, guest_client: &Client, id: &str) {
    let path = |last_segment| ["api", "v1", "devices", id, last_segment];
    let owner = json!({ "customer": OWNER });
    request_with_retry(client, Method::PUT, &path("owner"), Some(&owner)).await;
    let access = json!({ "access": "view" });
    let invitation =
        request_with_retry(client, Method::POST, &path("invitations"), Some(&access)).await;

    let claim = json!({ "code": invitation.body.get("code") });
    for _ in 0..CLAIM_ATTEMPTS {
        let reply =
            request_with_retry(guest_client, Method::POST, &path("claim"), Some(&claim)).await;
        if reply.status != 401 {
            return;
        }
        sleep(RETRY_AFTER).await;
    }
}

/// Returns the IDs and codes of the thermostats that have no owner, or `None` if the node fails.
pub(super) async fn unclaimed(client: &Client) -> Option<Vec<Value>> {
    let query = [("q", format!("id:{ID_PREFIX}* AND NOT owner:*"))];
    let page = client.get(&["api", "v1", "devices"], &query).await.ok()?;
    let devices = page.get("items")?.as_array()?;

    let is_listed = |number: &usize| devices.iter().any(|device| device["id"] == id(*number));
    let hint = |number| json!({ "device": id(number), "code": claim_code(number) });
    Some((1..=DEVICES).filter(is_listed).map(hint).collect())
}
