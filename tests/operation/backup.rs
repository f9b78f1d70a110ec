//! Verifying a backup, and restoring one that has unfinished actions.

use std::fs;

use serde_json::{Value, json};
use umbel_tests::{ConfiguredNode, Outcome, Session, TEST_TIMEOUT, eventually, umbel};

const CONFIG: &str = "[[listener]]\nname = \"mqtt\"\nkind = \"tcp\"\nbind = \"127.0.0.1:0\"\nidentity = \"client-id\"\n\
                      [cluster]\nshards = 2\n";

fn send(node: &ConfiguredNode, method: &str, path: &str, body: &Value) {
    let headers = [("content-type", "application/json")];
    let path = format!("/api/v1/{path}");
    let response = node.http(method, &path, &headers, body.to_string().as_bytes());
    assert!(response.status < 300, "{}", response.text());
}

fn get(node: &ConfiguredNode, path: &str) -> Value {
    node.http("GET", &format!("/api/v1/{path}"), &[], b"")
        .json()
}

fn succeed(arguments: &[&str]) -> String {
    let outcome = umbel(arguments);
    assert_eq!(outcome.code, Some(0), "{}", outcome.error);
    outcome.out
}

fn back_up(node: &ConfiguredNode) -> String {
    let file = node.folder().join("umbel.backup").display().to_string();
    succeed(&["backup", "--server", &node.server(), "--out", &file]);
    file
}

fn connect(node: &ConfiguredNode) -> Session {
    let mut door = Session::new("door").durable(3600);
    assert_eq!(door.try_open(node.listener_address("mqtt")), Some(0));
    door.subscribe("$aws/commands/things/door/executions/+/request/#", 1);
    door.subscribe("$aws/things/door/jobs/notify-next", 1);
    door
}

#[test]
fn verification_accepts_a_backup_and_rejects_a_damaged_or_truncated_one() {
    let node = ConfiguredNode::start(CONFIG, |_| {});
    send(&node, "PUT", "devices/door", &json!({}));
    let file = back_up(&node);
    let summary = succeed(&["backup", "--verify", &file]);
    assert!(summary.contains("rows in 2 shards"), "{summary}");

    let intact = fs::read(&file).unwrap();
    let mut damaged = intact.clone();
    let name = intact.windows(4).position(|bytes| bytes == b"door");
    damaged[name.unwrap()] ^= 1;
    for (bytes, cause) in [
        (&damaged[..], "checksum"),
        (&intact[..intact.len() / 2], "truncated"),
        (&[&intact[..], b"x"].concat(), "bytes follow the end"),
        (b"", "not a backup"),
    ] {
        fs::write(&file, bytes).unwrap();
        let Outcome { code, error, .. } = umbel(&["backup", "--verify", &file]);
        assert!(code == Some(1) && error.contains(cause), "{cause}: {error}");
    }
}

#[test]
fn a_restore_names_unfinished_actions_and_holds_them_until_the_hold_is_deleted() {
    let mut node = ConfiguredNode::start(CONFIG, |_| {});
    connect(&node).disconnect();
    let job = json!({"targets": {"devices": ["door"]}, "action": {"job": {"document": {}}}});
    send(&node, "PUT", "rollouts/update", &json!({ "spec": job }));
    let command = |id: &str| json!({"name": id, "id": id});
    send(&node, "POST", "devices/door/commands", &command("old"));
    // The job's notification then waits in the persistent session.
    eventually("the job is queued", || {
        (get(&node, "rollouts/update/status")["counts"]["queued"] == 1).then_some(())
    });
    let file = back_up(&node);
    node.send_sigterm();
    assert_eq!(node.wait_for_exit(), Some(0));
    fs::remove_dir_all(node.folder().join("data")).unwrap();

    let config = node.folder().join("umbel.toml").display().to_string();
    let summary = succeed(&["restore", "--in", &file, "--config", &config, "--hold"]);
    for expected in ["revoked", "job update: running", "command old: 1"] {
        assert!(summary.contains(expected), "{summary}");
    }
    node.start_again();
    let mut door = connect(&node);
    send(&node, "POST", "devices/door/commands", &command("new"));
    let first = door.message(TEST_TIMEOUT).unwrap().topic;
    assert!(first.contains("/new/request"), "{first}");
    let executions = get(&node, "rollouts/update/executions");
    assert!(executions.to_string().contains("HELD"), "{executions}");

    let server = node.server();
    succeed(&["ctl", "--server", &server, "delete", "setting", "hold"]);
    let mut missing = vec!["/old/request", "/notify-next"];
    while !missing.is_empty() {
        let topic = door.message(TEST_TIMEOUT).unwrap().topic;
        missing.retain(|part| !topic.contains(part));
    }
}

#[test]
fn a_restore_names_the_firmware_files_that_must_be_uploaded_again() {
    let mut node = ConfiguredNode::start(CONFIG, |_| {});
    let [image, config] =
        ["door.bin", "umbel.toml"].map(|name| node.folder().join(name).display().to_string());
    fs::write(&image, "firmware").unwrap();
    let upload = |node: &ConfiguredNode| {
        let command = ["artifact", "upload", "door-2", &image, "--version", "2"];
        succeed(&[&["ctl", "--server", &node.server()], &command[..]].concat());
    };
    upload(&node);
    let file = back_up(&node);
    node.send_sigterm();
    assert_eq!(node.wait_for_exit(), Some(0));
    fs::remove_dir_all(node.folder().join("data")).unwrap();

    let summary = succeed(&["restore", "--in", &file, "--config", &config]);
    assert!(summary.contains("upload` again: door-2"), "{summary}");
    node.start_again();
    upload(&node);
    let path = succeed(&[
        "ctl",
        "--server",
        &node.server(),
        "artifact",
        "url",
        "door-2",
    ]);
    assert_eq!(node.http("GET", path.trim(), &[], b"").text(), "firmware");
}
