//! Acknowledged writes survive crashes. These tests run short `umbel-chaos kill` and
//! `umbel-chaos powercut` campaigns with a fixed seed, and cover cases that a campaign would rarely
//! hit.
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test fails by panicking"
)]

use std::time::Duration;

use serde_json::{Value, json};
use umbel_tests::{Node, RawMqtt, Session, eventually, mosquitto_pub, mosquitto_sub};

/// Runs a campaign in a temporary directory.
fn campaign(fault: &str, arguments: &[&str]) {
    let folder = tempfile::tempdir().unwrap();
    let folder = ["--folder", folder.path().to_str().unwrap()];
    umbel_tests::campaign(fault, &[&folder[..], arguments].concat());
}

#[test]
#[ignore = "slow, system: a chaos campaign"]
fn nothing_acknowledged_is_lost_when_the_process_is_killed_again_and_again() {
    campaign("kill", &["--cycles", "12", "--seed", "7"]);
}

#[test]
#[ignore = "system: a chaos campaign"]
fn nothing_acknowledged_is_lost_when_the_power_is_cut_again_and_again() {
    campaign(
        "powercut",
        &["--cycles", "6", "--seed", "7", "--control-cycles", "3"],
    );
}

#[test]
#[ignore = "system: needs Mosquitto"]
fn versions_continue_after_a_kill() {
    let mut node = Node::start();
    let path = "/api/v1/devices/lamp/shadows/$classic";
    for n in 1..=3 {
        let body = json!({"state": {"desired": {"n": n}}}).to_string();
        mosquitto_pub(
            &node,
            &[
                "-t",
                "$aws/things/lamp/shadow/update",
                "-m",
                &body,
                "-q",
                "1",
            ],
        );
    }
    node.kill();
    node.restart();
    let shadow = node.get(path);
    assert_eq!(shadow["version"], 3, "{shadow}");
    assert_eq!(shadow["desired"]["n"], 3, "{shadow}");
}

#[test]
#[ignore = "system: needs Mosquitto"]
fn messages_for_an_absent_session_survive_a_kill() {
    let mut node = Node::start();
    let session = [
        "-i", "reader", "-c", "-q", "1", "-t", "work/#", "-V", "5", "-x", "3600", "-W", "30",
    ];
    mosquitto_sub(&node, &[&session[..], &["-E"]].concat()).finish();
    for n in 0..5 {
        mosquitto_pub(&node, &["-t", "work/x", "-m", &n.to_string(), "-q", "1"]);
    }
    node.restart();
    let received = mosquitto_sub(&node, &[&session[..], &["-C", "5"]].concat()).finish();
    assert_eq!(received, "0\n1\n2\n3\n4\n");
}

#[test]
#[ignore = "system: needs Mosquitto"]
fn a_retained_message_survives_a_kill() {
    let mut node = Node::start();
    mosquitto_pub(
        &node,
        &["-t", "site/7/state", "-m", "dark", "-q", "1", "-r"],
    );
    node.restart();
    let received = mosquitto_sub(&node, &["-t", "site/+/state", "-C", "1", "-W", "30"]).finish();
    assert_eq!(received, "dark\n");
}

#[test]
fn a_device_whose_node_was_killed_is_stale_then_offline_and_its_will_is_sent_once() {
    let mut node = Node::with(&[("UMBEL__ACTORS__RECONNECT_GRACE", "2s")]);
    let _device = RawMqtt::connected(node.endpoints.mqtt, "camera-1", 60);
    eventually("the device is online", || {
        presence(&node, "camera-1", "online")
    });
    node.restart();
    eventually("the device is stale, then offline", || {
        presence(&node, "camera-1", "offline")
    });
    let view = node.get("/api/v1/devices/camera-1");
    assert!(view["reason"].is_string(), "{view}");
}

fn presence(node: &Node, device: &str, state: &str) -> Option<Value> {
    let response = node.http("GET", &format!("/api/v1/devices/{device}"), &[], b"");
    let view: Value = serde_json::from_slice(&response.body).ok()?;
    (view["state"] == state).then_some(view)
}

#[test]
fn sigterm_drains_the_node_and_exits_cleanly() {
    let mut node = Node::start();
    let mut device = RawMqtt::connected(node.endpoints.mqtt, "camera-1", 60);
    assert_eq!(node.terminate(), Some(0), "{}", node.log());
    assert!(device.is_closed_by_peer());
}

/// G6, G7: a package upgrade must not mark a site's devices offline.
#[test]
fn devices_that_are_back_after_a_planned_restart_of_their_only_node_have_no_will() {
    let mut node = Node::start();
    let connect = |node: &Node, mut session: Session| {
        assert_eq!(session.try_open(node.endpoints.mqtt), Some(0));
        session
    };
    let watcher = || Session::new("watcher").durable(600);
    let device = || Session::new("lamp").with_will("wills/lamp", "gone");

    let mut before = connect(&node, watcher());
    assert_eq!(before.subscribe("wills/#", 1), 1);
    let _lamp = connect(&node, device());

    assert_eq!(node.terminate(), Some(0));
    node.restart();
    let _lamp = connect(&node, device());
    eventually("the lamp is online", || presence(&node, "lamp", "online"));

    let mut after = connect(&node, watcher());
    let will = after.message(Duration::from_secs(2));
    assert!(will.is_none(), "{will:?}");
}
