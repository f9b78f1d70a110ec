//! Rollouts from the operator's view, on a fleet of real connections with some failing and some
//! offline devices.

use std::{
    fs,
    net::SocketAddr,
    ops::Range,
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use serde_json::{Value, json};
use umbel_tests::{Cluster, Node, Outcome, Session, eventually, request, sized, umbel};

const CAMERAS: &str = "
kind: configuration
name: cameras
spec:
  active: v1.0
  versions:
    v1.0: {interval: 30}
    v1.1: {interval: 5}
";

/// Every twentieth device cannot run v1.1, and cannot reboot.
fn is_faulty(n: usize) -> bool {
    n % 20 == 7
}

/// Devices that react to notifications and never poll, so that a lost notification is detected.
struct Fleet {
    http: SocketAddr,
    mqtt: SocketAddr,
    /// The devices' actions, in order. Their threads run until this is dropped.
    done: Arc<Mutex<Vec<(usize, String)>>>,
}

impl Fleet {
    fn new(http: SocketAddr, mqtt: SocketAddr) -> Self {
        Self {
            http,
            mqtt,
            done: Arc::default(),
        }
    }

    fn connect(&self, devices: Range<usize>) {
        for n in devices {
            let mut session = Session::new(&format!("cam-{n}")).keep_alive(600);
            eventually("a device connects", || {
                (session.try_open(self.mqtt)? == 0).then_some(())
            });
            session.subscribe(
                &format!("$aws/things/cam-{n}/shadow/name/config/update/delta"),
                1,
            );
            session.subscribe(&format!("$aws/things/cam-{n}/jobs/notify-next"), 1);
            session.subscribe(
                &format!("$aws/commands/things/cam-{n}/executions/+/request/json"),
                1,
            );
            let action_log = Arc::downgrade(&self.done);
            thread::spawn(move || {
                loop {
                    let message = session.message(Duration::from_secs(5));
                    let Some(action_log) = action_log.upgrade() else {
                        return;
                    };
                    if let Some((action, topic, response)) = message
                        .and_then(|received| handle_message(n, &received.topic, &received.payload))
                    {
                        action_log.lock().unwrap().push((n, action));
                        eventually("the response is acknowledged", || {
                            (session.publish(&topic, &response.to_string()) == 0).then_some(())
                        });
                    }
                }
            });
        }
    }

    /// Lists the devices that performed an action, once per occurrence.
    fn did(&self, action: &str) -> Vec<usize> {
        let action_log = self.done.lock().unwrap();
        let mut devices: Vec<_> = action_log
            .iter()
            .filter(|(_, logged)| logged == action)
            .map(|(n, _)| *n)
            .collect();
        devices.sort_unstable();
        devices
    }

    fn ctl(&self, arguments: &[&str], code: i32) -> Outcome {
        let output = umbel(&[&["ctl", "--server", &self.http.to_string()], arguments].concat());
        assert_eq!(output.code, Some(code), "{output:?}");
        output
    }

    fn apply(&self, text: &str) {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("fleet.yaml");
        fs::write(&file, text).unwrap();
        self.ctl(&["apply", "-f", file.to_str().unwrap()], 0);
    }

    fn get(&self, path: &str) -> Value {
        request(self.http, "GET", &format!("/api/v1/{path}"), &[], b"")
            .unwrap()
            .json()
    }

    /// Waits for a state with these counts, and no others.
    fn wait_for_state(&self, rollout: &str, state: &str, counts: &[(&str, usize)]) {
        let due: Value = counts
            .iter()
            .copied()
            .filter(|(_, count)| *count > 0)
            .collect();
        let mut last = Value::Null;
        // The timeout applies per step, because a large fleet is slow on a busy machine.
        while last != json!([state, due]) {
            last = eventually(
                format!("{rollout} comes from {last} to {state} {due}"),
                || {
                    let mut status = self.get(&format!("rollouts/{rollout}/status"));
                    status["counts"]
                        .as_object_mut()?
                        .retain(|_, count| *count != 0);
                    Some(json!([status["state"], status["counts"]])).filter(|now| *now != last)
                },
            );
        }
    }

    fn all_run(&self, version: &str, devices: usize) {
        eventually(format!("{devices} devices run {version}"), || {
            (self.get(&format!("devices/count?q=config_version:{version}"))["count"] == devices)
                .then_some(())
        });
    }
}

/// Returns a device's action for a message, with the response topic and body.
fn handle_message(n: usize, topic: &str, payload: &str) -> Option<(String, String, Value)> {
    let body: Value = serde_json::from_str(payload).unwrap();
    if let Some(update_topic) = topic.strip_suffix("/delta") {
        let version = body["state"]["version"].as_str()?;
        let reported = if is_faulty(n) && version.starts_with("v1.1") {
            json!({"config_error": {"version": version, "reason": "the sensor is too slow"}})
        } else {
            body["state"].clone()
        };
        return Some((
            version[..4].to_owned(),
            update_topic.to_owned(),
            json!({"state": {"reported": reported}}),
        ));
    }
    let mut response = json!({"status": "SUCCEEDED"});
    if let Some(job) = body["execution"]["jobId"].as_str() {
        return Some((
            job.to_owned(),
            format!("$aws/things/cam-{n}/jobs/{job}/update"),
            response,
        ));
    }
    if is_faulty(n) {
        response = json!({"status": "FAILED", "statusReason": {"reasonCode": "BUSY", "reasonDescription": "it records"}});
    }
    Some((
        body["command"].as_str()?.to_owned(),
        topic.replace("/request/", "/response/"),
        response,
    ))
}

fn rollout(name: &str, action: &str, extra_yaml: &str) -> String {
    format!(
        "kind: rollout\nname: {name}\nspec:\n  targets: {{query: 'id:cam-*'}}\n  action: {action}\n{extra_yaml}\n"
    )
}

fn faulty(devices: &[usize]) -> usize {
    devices.iter().filter(|n| is_faulty(**n)).count()
}

/// Returns the number of devices in a share of the fleet.
fn percent(share: usize) -> usize {
    sized(200, 1_000) * share / 100
}

#[test]
fn a_configuration_that_fails_on_a_twentieth_stops_at_its_gate_and_is_rolled_back() {
    let node = Node::with(&[("UMBEL__CONFIGURATIONS__DEVICES_PER_SECOND", "100000")]);
    let fleet = Fleet::new(node.endpoints.http, node.endpoints.mqtt);
    fleet.connect(0..percent(100));
    fleet.apply(CAMERAS);
    fleet.all_run("v1.0", percent(100));

    let stages = "
  rate: unlimited
  stages:
    - size: 10
    - {size: 40%, gate: {max_failed: 50%}}
    - {size: 100%, gate: {max_failed: 1%}}";
    fleet.apply(&rollout(
        "faster",
        "{configuration: {name: cameras, version: v1.1}}",
        stages,
    ));
    let status = fleet.ctl(&["rollout", "status", "faster", "--wait"], 3).out;
    assert!(status.contains("the gate of stage 3: "), "{status}");
    assert!(status.contains("the sensor is too slow"), "{status}");

    let updated = eventually("two stages have received the version", || {
        let mut updated = fleet.did("v1.1");
        updated.dedup();
        (updated.len() == percent(40)).then_some(updated)
    });
    let failed = faulty(&updated);
    fleet.wait_for_state(
        "faster",
        "paused",
        &[
            ("waiting", percent(60)),
            ("succeeded", percent(40) - failed),
            ("failed", failed),
        ],
    );
    fleet.all_run("v1.1", percent(40) - failed);

    let failures = fleet
        .ctl(
            &["rollout", "executions", "faster", "--status", "failed"],
            0,
        )
        .out;
    assert_eq!(
        failures.matches("the sensor is too slow").count(),
        failed,
        "{failures}"
    );

    fleet.ctl(
        &["rollout", "rollback", "faster", "--reason", "old sensors"],
        0,
    );
    fleet.wait_for_state(
        "faster",
        "rolled_back",
        &[("reverted", percent(40)), ("canceled", percent(60))],
    );
    fleet.all_run("v1.0", percent(100));
    assert!(
        fleet.did("v1.1").len() < percent(40) + 3 * failed,
        "a device that failed is asked again and again"
    );
    assert!(fleet.did("v1.1").iter().all(|n| updated.contains(n)));

    let executions = fleet
        .ctl(&["rollout", "executions", "faster", "--all"], 0)
        .out;
    assert_eq!(executions.matches("cam-").count(), percent(100));
}

#[test]
fn a_reboot_stops_at_its_gate_and_reaches_devices_that_were_offline() {
    let node = Node::start();
    let fleet = Fleet::new(node.endpoints.http, node.endpoints.mqtt);
    fleet.connect(percent(10)..percent(100));
    for n in 0..percent(10) {
        let created = node.http(
            "PUT",
            &format!("/api/v1/devices/cam-{n}"),
            &[("content-type", "application/json")],
            b"{}",
        );
        assert_eq!(created.status, 201);
    }
    let stages = "
  rate: unlimited
  stages:
    - size: 10
    - {size: 40%, gate: {min_succeeded: 20%}}
    - {size: 100%, gate: {min_succeeded: 80%, max_failed: 1%}}";
    fleet.apply(&rollout("reboot", "{command: {name: reboot}}", stages));
    let stopped = fleet.ctl(&["rollout", "status", "reboot", "--wait"], 3).out;
    assert!(
        stopped.contains(&format!("{} waiting", percent(60)))
            && stopped.contains("BUSY: it records"),
        "{stopped}"
    );
    let refused = fleet.ctl(&["rollout", "rollback", "reboot"], 3).error;
    assert!(refused.contains("cannot be undone"), "{refused}");

    fleet.ctl(&["rollout", "advance", "reboot"], 0);
    let failed = percent(90) / 20;
    fleet.wait_for_state(
        "reboot",
        "running",
        &[
            ("queued", percent(10)),
            ("succeeded", percent(90) - failed),
            ("failed", failed),
        ],
    );
    fleet.connect(0..percent(10));
    fleet.wait_for_state(
        "reboot",
        "done",
        &[("succeeded", percent(95)), ("failed", percent(5))],
    );
    let mut rebooted = fleet.did("reboot");
    // A device that subscribes while its command is in flight, and responds slowly, may receive it
    // twice.
    rebooted.dedup_by(|current, previous| current == previous && *current < percent(10));
    assert_eq!(rebooted, (0..percent(100)).collect::<Vec<_>>());
}

#[test]
#[ignore = "slow"]
fn rollouts_continue_with_exact_counts_after_their_driver_is_killed() {
    let mut cluster = Cluster::start();
    let mut keys = (0..1000).map(|n| format!("key-{n}"));
    let driver = cluster.owner_of(&keys.find(|key| cluster.shard_of(key) == 0).unwrap());
    let survivor = cluster.node(cluster.other_indices(driver)[0]);

    let fleet = Fleet::new(
        survivor.listener_address("http"),
        survivor.listener_address("mqtt"),
    );
    fleet.connect(0..120);
    fleet.apply(CAMERAS);
    fleet.all_run("v1.0", 120);

    let stages = "
  rate: {per_minute: 1200}
  stages: [{size: 100}, {size: 100%, gate: {max_failed: 10%, approval: true}}]";
    let rollouts = [
        ("update", "{job: {document: {url: x}}}", "update"),
        ("reboot", "{command: {name: reboot}}", "reboot"),
        (
            "faster",
            "{configuration: {name: cameras, version: v1.1}}",
            "v1.1",
        ),
    ];
    fleet.apply(
        &rollouts
            .map(|(name, action, _)| rollout(name, action, stages))
            .join("---\n"),
    );

    eventually("some have rebooted", || {
        (fleet.did("reboot").len() >= 30).then_some(())
    });
    let confirmed = fleet.get("rollouts/reboot/executions?status=succeeded");
    cluster.node_mut(driver).kill();

    for (name, _, action_label) in rollouts {
        for (state, released) in [("paused", 100), ("done", 120)] {
            let reached = eventually(format!("{name} reaches {released} devices"), || {
                let mut reached = fleet.did(action_label);
                reached.dedup();
                (reached.len() == released).then_some(reached)
            });
            let failed = if name == "update" {
                0
            } else {
                faulty(&reached)
            };
            fleet.wait_for_state(
                name,
                state,
                &[
                    ("waiting", 120 - released),
                    ("succeeded", released - failed),
                    ("failed", failed),
                ],
            );
            fleet.ctl(
                &["rollout", "advance", name],
                if state == "paused" { 0 } else { 3 },
            );
        }
    }

    let rebooted = fleet.did("reboot");
    for execution in confirmed["items"].as_array().unwrap() {
        let reboots = rebooted
            .iter()
            .filter(|n| execution["device"] == format!("cam-{n}"));
        assert_eq!(reboots.count(), 1, "{execution}");
    }
}
