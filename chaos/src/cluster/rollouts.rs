//! Runs job, command and shadow rollouts in rotation during faults. Each waits for approval after
//! its first stage. Invariants: a rollout completes, no device receives it before its stage, a
//! confirmed execution never reopens, and counts and lists match the devices' actions.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use rand::rngs::StdRng;
use rumqttc::{Event, Packet, QoS, SubscribeFilter};
use serde_json::{Value, json};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};
use umbel_testbed::Endpoints;

use crate::{
    seeds::{RngPurpose, seeded_rng},
    site::NodeHandles,
    worker::connect,
};

const PAUSE: Duration = Duration::from_millis(100);
/// A device reconnects after this long without a packet.
const IDLE_TIMEOUT: Duration = Duration::from_secs(8);

/// Observations of the devices.
#[derive(Default)]
struct Observations {
    /// The devices that received each rollout.
    recipients: BTreeMap<String, BTreeSet<String>>,
    /// Number of accepted success reports, by response topic.
    accepted: BTreeMap<String, u32>,
}

#[derive(Clone, Default)]
struct Shared(Arc<Mutex<Observations>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Observations> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Observations {
    /// Checks a paused or finished rollout in which `released_count` of `device_count` devices are released.
    fn check(
        &self,
        name: &str,
        released_count: usize,
        device_count: usize,
        status: &Value,
        succeeded_devices: &BTreeSet<String>,
    ) -> Result<()> {
        let duplicate = self.accepted.iter().find(|(_, count)| **count > 1);
        ensure!(
            duplicate.is_none(),
            "what a device had confirmed was open again: {duplicate:?}"
        );

        let recipients = self.recipients.get(name).cloned().unwrap_or_default();
        ensure!(
            recipients.len() == released_count,
            "{name} is for {released_count} devices so far, and these heard of it: {recipients:?}"
        );
        ensure!(
            recipients == *succeeded_devices,
            "{name} succeeded on {succeeded_devices:?}, and these heard of it: {recipients:?}"
        );

        let counts = status
            .get("counts")
            .and_then(Value::as_object)
            .context("no counts")?;
        for (state, count) in counts {
            let expected = match state.as_str() {
                "succeeded" => released_count,
                "waiting" => device_count - released_count,
                _ => 0,
            };
            ensure!(
                *count == expected,
                "{name} counts {count} {state}, and there are {expected}"
            );
        }
        Ok(())
    }
}

/// Runs rollouts until stopped, and completes the last one. An error is a violation.
pub(super) async fn run(
    devices: u16,
    seed: u64,
    nodes: NodeHandles,
    stop: watch::Receiver<bool>,
) -> Result<()> {
    let observations = Shared::default();
    let device_count = usize::from(devices);
    let mut operator = Operator {
        nodes: nodes.clone(),
        rng: seeded_rng(seed, RngPurpose::Rollouts(0)),
    };

    let mut device_tasks = JoinSet::new();
    for n in 1..=devices {
        let id = format!("chaos-target-{n}");
        operator
            .request(
                "PUT",
                &format!("devices/{id}"),
                &json!({ "type": "target" }),
            )
            .await?;
        device_tasks.spawn(run_device(
            id,
            seeded_rng(seed, RngPurpose::Rollouts(n)),
            nodes.clone(),
            observations.clone(),
        ));
    }

    let mut rollout_number = 0_u32;
    let first_stage_size = device_count / 2;
    while !*stop.borrow() {
        rollout_number += 1;
        let name = format!("chaos-{rollout_number}");
        let path = format!("rollouts/{name}");
        let document = json!({ "rollout": name });
        let spec = json!({
            "targets": { "query": "type:target" },
            "action": match rollout_number % 3 {
                1 => json!({ "job": { "document": document } }),
                2 => json!({ "command": { "name": "work", "payload": document } }),
                _ => json!({ "shadow": { "desired": document } }),
            },
            "stages": [{ "size": first_stage_size }, { "size": "100%", "gate": { "approval": true } }],
            "rate": { "per_minute": device_count * 20 },
            // Longer than the largest clock jump.
            "expires": "10000d",
        });
        operator
            .request("PUT", &path, &json!({ "spec": spec }))
            .await?;

        for (state, released_count) in [("paused", first_stage_size), ("done", device_count)] {
            let status = operator.wait_for(&path, state).await?;
            let succeeded_devices = operator.succeeded_devices(&path).await?;
            observations.lock().check(
                &name,
                released_count,
                device_count,
                &status,
                &succeeded_devices,
            )?;
            operator
                .request("POST", &format!("{path}/advance"), &json!({}))
                .await?;
        }
    }

    println!("rollouts: {rollout_number} over {devices} devices, each with exact counts");
    Ok(())
}

struct Operator {
    nodes: NodeHandles,
    rng: StdRng,
}

impl Operator {
    /// Retries on random nodes until one succeeds. 409 means that an earlier attempt was applied,
    /// and 404 that the node is lagging.
    async fn request(&mut self, method: &'static str, path: &str, body: &Value) -> Result<Value> {
        loop {
            let node = self.nodes.random_live_node(&mut self.rng).await?;
            let body = if body.is_null() {
                String::new()
            } else {
                body.to_string()
            };
            if let Ok(response) = node.request(method, path, None, body).await {
                ensure!(
                    response.status != 400,
                    "{method} {path}: {}",
                    response.text()
                );
                if response.status < 300 || response.status == 409 {
                    return Ok(response.json());
                }
            }
            sleep(PAUSE).await;
        }
    }

    async fn wait_for(&mut self, path: &str, state: &str) -> Result<Value> {
        loop {
            let status = self
                .request("GET", &format!("{path}/status"), &Value::Null)
                .await?;
            let has_state = |state| status.get("state").is_some_and(|actual| actual == state);
            if (has_state(state) || has_state("done")) && status.get("counts").is_some() {
                return Ok(status);
            }
            sleep(PAUSE).await;
        }
    }

    async fn succeeded_devices(&mut self, path: &str) -> Result<BTreeSet<String>> {
        let mut devices = BTreeSet::new();
        let mut cursor = String::new();
        loop {
            let page = self
                .request(
                    "GET",
                    &format!("{path}/executions?status=succeeded{cursor}"),
                    &Value::Null,
                )
                .await?;
            let items = page
                .get("items")
                .and_then(Value::as_array)
                .context("no page")?;
            devices.extend(
                items
                    .iter()
                    .filter_map(|item| Some(item.get("device")?.as_str()?.to_owned())),
            );

            match page.get("next").and_then(Value::as_str) {
                Some(next) => cursor = format!("&cursor={next}"),
                None => return Ok(devices),
            }
        }
    }
}

/// Runs a stateless device, which executes every request without deduplication.
async fn run_device(
    id: String,
    mut rng: StdRng,
    nodes: NodeHandles,
    observations: Shared,
) -> Result<()> {
    loop {
        let node = nodes.random_live_node(&mut rng).await?;
        // Connection errors are expected.
        drop(
            node.run(run_connection(
                id.clone(),
                node.endpoints,
                observations.clone(),
            ))
            .await?,
        );
        sleep(PAUSE).await;
    }
}

async fn run_connection(id: String, endpoints: Endpoints, observations: Shared) -> Result<()> {
    let (client, mut events) = connect(&id, endpoints, true).await?;
    let thing_prefix = format!("$aws/things/{id}");
    let command_prefix = format!("$aws/commands/things/{id}/executions/+");
    let filters = [
        format!("{thing_prefix}/jobs/notify-next"),
        format!("{thing_prefix}/shadow/update/delta"),
        format!("{thing_prefix}/shadow/get/accepted"),
        format!("{command_prefix}/request/json"),
        format!("{command_prefix}/response/accepted/json"),
    ];
    client
        .try_subscribe_many(filters.map(|filter| SubscribeFilter::new(filter, QoS::AtLeastOnce)))?;

    let publish = |topic: String, body: Value| {
        client.try_publish(topic, QoS::AtLeastOnce, false, body.to_string())
    };
    loop {
        let event = timeout(IDLE_TIMEOUT, events.poll()).await??;
        if let Event::Incoming(Packet::SubAck(_)) = event {
            publish(format!("{thing_prefix}/jobs/start-next"), json!({}))?;
            publish(format!("{thing_prefix}/shadow/get"), json!({}))?;
        }

        let Event::Incoming(Packet::Publish(message)) = event else {
            continue;
        };
        let topic = message.topic;
        let body = serde_json::from_slice::<Value>(&message.payload)?;
        if topic.ends_with("/update/accepted") || topic.ends_with("/response/accepted/json") {
            *observations.lock().accepted.entry(topic).or_default() += 1;
            continue;
        }

        let pointers = [
            "/rollout",
            "/execution/jobId",
            "/state/rollout",
            "/state/delta/rollout",
        ];
        let Some(rollout_name) = pointers
            .iter()
            .find_map(|pointer| body.pointer(pointer)?.as_str())
        else {
            continue;
        };
        observations
            .lock()
            .recipients
            .entry(rollout_name.to_owned())
            .or_default()
            .insert(id.clone());

        let success = json!({ "status": "SUCCEEDED" });
        if topic.contains("/shadow/") {
            publish(
                format!("{thing_prefix}/shadow/update"),
                json!({ "state": { "reported": { "rollout": rollout_name } } }),
            )?;
        } else if topic.contains("/jobs/") {
            publish(
                format!("{thing_prefix}/jobs/{rollout_name}/update"),
                success,
            )?;
        } else {
            publish(topic.replace("/request/", "/response/"), success)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checker_finds_each_kind_of_violation() {
        let passes = |recipients: &[&str], accepted, succeeded: u32| {
            let recipients = recipients.iter().map(|id| (*id).to_owned()).collect();
            let observations = Observations {
                recipients: [("r".into(), recipients)].into(),
                accepted: [("t".into(), accepted)].into(),
            };
            let status = json!({ "counts": { "succeeded": succeeded, "waiting": 1 } });
            observations
                .check("r", 1, 2, &status, &["a".into()].into())
                .is_ok()
        };
        assert!(passes(&["a"], 1, 1));
        assert!(!passes(&["a", "b"], 1, 1), "before its stage");
        assert!(!passes(&["b"], 1, 1), "a success that no device reported");
        assert!(!passes(&["a"], 2, 1), "confirmed twice");
        assert!(!passes(&["a"], 1, 2), "counted twice");
    }
}
