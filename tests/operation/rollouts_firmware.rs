//! Firmware rollouts on one node: device types, URLs, lost files and alerts.

use std::fs;

use serde_json::{Value, json};
use umbel_tests::{Node, Session, TEST_TIMEOUT, eventually};

use super::rollouts_absent::{connect, ctl, put, start, wait_for_execution};

const NOTIFY_NEXT: &str = "$aws/things/door/jobs/notify-next";

fn upload(node: &Node, options: &[&str]) {
    let file = node.folder().join("door.bin").display().to_string();
    fs::write(&file, "firmware").unwrap();
    let command = ["artifact", "upload", "v2", &file, "--version", "2.1"];
    ctl(node, &[&command[..], options].concat(), 0);
}

fn next_path(session: &mut Session) -> String {
    let job: Value = serde_json::from_str(&session.message(TEST_TIMEOUT).unwrap().payload).unwrap();
    let url = job["execution"]["jobDocument"]["url"].as_str().unwrap();
    url.strip_prefix("https://fleet").unwrap().to_owned()
}

fn expiry(path: &str) -> u64 {
    path.split(['=', '&']).nth(1).unwrap().parse().unwrap()
}

fn wait_for_alert(node: &Node, text: &str) {
    eventually(format!("an alert contains {text}"), || {
        let alerts = node.get("/api/v1/alerts?rule=rollouts-failing");
        alerts["items"].to_string().contains(text).then_some(())
    });
}

#[test]
fn a_sleeping_device_gets_a_renewed_url_and_its_version_is_recorded() {
    let node = Node::start();
    for device in ["door", "camera"] {
        put(
            &node,
            &format!("devices/{device}"),
            &json!({"type": device}),
        );
    }
    upload(&node, &["--device-type", "door"]);

    let resume = || {
        let mut session = Session::new("door").durable(3_600);
        assert_eq!(session.try_open(node.endpoints.mqtt), Some(0));
        session
    };
    let mut client = resume();
    client.subscribe(NOTIFY_NEXT, 1);
    client.disconnect();

    let firmware =
        json!({"artifact": "v2", "download_origin": "https://fleet", "url_lifetime": "2h"});
    let targets = json!({"devices": ["door", "camera"]});
    start(
        &node,
        "r",
        &json!({"targets": targets, "action": {"firmware": firmware}}),
    );
    wait_for_execution(&node, "r", "door", "queued");
    assert!(ctl(&node, &["rollout", "status", "r"], 0).contains("WRONG_DEVICE_TYPE"));

    // A renewal can lose a second to rounding.
    let fresh_expiry = || {
        expiry(&ctl(
            &node,
            &["artifact", "url", "v2", "--expires-in", "2h"],
            0,
        ))
    };
    let at_release = fresh_expiry();
    eventually("two seconds pass", || {
        (fresh_expiry() >= at_release + 2).then_some(())
    });

    let mut client = resume();
    let path = next_path(&mut client);
    assert!(expiry(&path) > at_release, "{path}");
    assert_eq!(node.http("GET", &path, &[], b"").text(), "firmware");

    let report = r#"{"status":"SUCCEEDED","statusDetails":{"reason":"accepted v2.1.0"}}"#;
    client.publish("$aws/things/door/jobs/r/update", report);
    assert_eq!(
        node.get("/api/v1/devices/door")["firmware_version"],
        "2.1.0"
    );
    assert_eq!(
        node.get("/api/v1/rollouts/r/status")["counts"]["succeeded"],
        1
    );
}

#[test]
fn a_lost_file_and_a_failure_without_a_gate_raise_an_alert() {
    let node = Node::start();
    let rule = json!({"spec": {"type": "rollout_failures", "every": "1s"}});
    put(&node, "alert-rules/rollouts-failing", &rule);
    put(&node, "devices/door", &json!({"type": "lock"}));
    upload(&node, &["--device-type", "lock"]);
    fs::remove_dir_all(node.folder().join("data/state/artifacts")).unwrap();

    let action = json!({"firmware": {"artifact": "v2"}});
    start(
        &node,
        "r",
        &json!({"targets": {"devices": ["door"]}, "action": action}),
    );
    wait_for_alert(&node, "no reachable node has its file");
    wait_for_execution(&node, "r", "door", "waiting");
    eventually("the status has the reason", || {
        ctl(&node, &["rollout", "status", "r"], 0).find("a new upload")
    });

    upload(&node, &[]);
    assert!(ctl(&node, &["artifact", "list"], 0).contains("lock"));
    wait_for_execution(&node, "r", "door", "queued");
    connect(&node, "door").publish("$aws/things/door/jobs/r/update", r#"{"status":"FAILED"}"#);
    wait_for_alert(&node, "has failed on 1 of 1");
}

fn report_version(session: &mut Session, device: &str, version: &str) {
    let update = json!({"state": {"reported": {"firmware_version": version}}});
    let topic = format!("$aws/things/{device}/shadow/name/registration/update");
    session.publish(&topic, &update.to_string());
}

#[test]
fn a_gate_pauses_when_its_canary_falls_back() {
    let node = Node::start();
    upload(&node, &[]);
    put(&node, "devices/spare", &json!({}));
    let mut door = connect(&node, "door");
    report_version(&mut door, "door", "2.0");

    let stages = json!([{"size": 1}, {"size": "100%", "gate": {"wait": "1h"}}]);
    let action = json!({"firmware": {"artifact": "v2"}});
    start(
        &node,
        "r",
        &json!({"targets": {"query": "*"}, "action": action, "stages": stages}),
    );
    wait_for_execution(&node, "r", "door", "queued");
    door.publish(
        "$aws/things/door/jobs/r/update",
        r#"{"status":"SUCCEEDED"}"#,
    );
    wait_for_execution(&node, "r", "door", "succeeded");

    let mut door = connect(&node, "door");
    report_version(&mut door, "door", "2.0");
    let execution = wait_for_execution(&node, "r", "door", "failed");
    assert_eq!(execution["code"], "VERSION_NOT_KEPT");
    eventually("the gate pauses the rollout", || {
        (node.get("/api/v1/rollouts/r/status")["state"] == "paused").then_some(())
    });
}

#[test]
fn a_continuous_rollout_counts_a_fallback_as_a_failure_and_repeats_its_update() {
    let node = Node::start();
    let rule = json!({"spec": {"type": "rollout_failures", "every": "1s"}});
    put(&node, "alert-rules/rollouts-failing", &rule);
    upload(&node, &[]);
    let mut door = connect(&node, "door");
    report_version(&mut door, "door", "2.0");

    let stages = json!([{"size": 1}, {"size": "100%", "gate": {"wait": "1h"}}]);
    let action = json!({"firmware": {"artifact": "v2"}});
    let targets = json!({"query": "*", "continuous": true});
    start(
        &node,
        "r",
        &json!({"targets": targets, "action": action, "stages": stages}),
    );
    wait_for_execution(&node, "r", "door", "queued");
    let _gate = connect(&node, "gate");
    wait_for_execution(&node, "r", "gate", "waiting");
    door.publish(
        "$aws/things/door/jobs/r/update",
        r#"{"status":"SUCCEEDED"}"#,
    );
    wait_for_execution(&node, "r", "door", "succeeded");

    let mut door = connect(&node, "door");
    report_version(&mut door, "door", "2.0");
    let status = eventually("the gate pauses the rollout", || {
        Some(node.get("/api/v1/rollouts/r/status")).filter(|status| status["state"] == "paused")
    });
    assert_eq!(status["counts"]["waiting"], 2);
    wait_for_alert(&node, "has failed on 1 of 1");

    ctl(&node, &["rollout", "advance", "r"], 0);
    wait_for_execution(&node, "r", "door", "queued");
}

#[test]
fn apply_and_status_count_the_downgrades() {
    let node = Node::start();
    upload(&node, &[]);
    for (device, version) in [("old", "2.0"), ("fixed", "2.1.1")] {
        report_version(&mut connect(&node, device), device, version);
    }
    eventually("queries find the hotfix", || {
        (node.get("/api/v1/devices/count?q=firmware:2.1.1")["count"] == 1).then_some(())
    });

    let file = node.folder().join("rollout.json").display().to_string();
    for (name, may_downgrade) in [("careful", false), ("plain", true)] {
        let action = json!({"firmware": {"artifact": "v2", "downgrade": may_downgrade}});
        let spec = json!({"targets": {"query": "*"}, "action": action});
        fs::write(
            &file,
            json!({"kind": "rollout", "name": name, "spec": spec}).to_string(),
        )
        .unwrap();

        let applied = ctl(&node, &["apply", "-f", &file], 0);
        assert_eq!(
            applied.contains("may downgrade 1 device"),
            may_downgrade,
            "{applied}"
        );
        let status = ctl(&node, &["rollout", "status", name], 0);
        assert_eq!(status.contains("up to 1 device"), may_downgrade, "{status}");
    }
    wait_for_execution(&node, "careful", "fixed", "skipped");
    wait_for_execution(&node, "plain", "fixed", "queued");
}
