//! Presence has a single source of truth and reports a reason for each change.

use serde_json::Value;
use umbel_tests::{Node, RawMqtt, eventually, framed};

fn view(node: &Node, device: &str, presence: &str) -> Value {
    eventually(format!("{device} is {presence}"), || {
        let response = node.http("GET", &format!("/api/v1/devices/{device}"), &[], b"");
        let view: Value = serde_json::from_slice(&response.body).ok()?;
        (view["state"] == presence).then_some(view)
    })
}

/// Returns a client subscribed to the disconnect events of `camera-1`.
fn watcher(node: &Node) -> RawMqtt {
    let mut watcher = RawMqtt::connected(node.endpoints.mqtt, "watcher", 60);
    let topic = b"$aws/events/presence/disconnected/camera-1";
    let length = u8::try_from(topic.len()).expect("a short topic");
    watcher.send(&framed(
        0x82,
        &[&[0, 1, 0, length], &topic[..], &[0]].concat(),
    ));
    // Events are guaranteed only after the SUBACK.
    assert_eq!(watcher.packet().expect("SUBACK"), [0x90, 3, 0, 1, 0]);
    watcher
}

fn event(watcher: &mut RawMqtt) -> Value {
    let published = watcher.packet().expect("PUBLISH");
    let body = published.iter().position(|byte| *byte == b'{');
    serde_json::from_slice(&published[body.expect("a body")..]).expect("JSON")
}

#[test]
fn a_closed_socket_is_seen_in_the_api_and_as_an_event() {
    let node = Node::start();
    let mut watcher = watcher(&node);
    let device = RawMqtt::connected(node.endpoints.mqtt, "camera-1", 60);
    let online = view(&node, "camera-1", "online");
    device.reset();
    let offline = view(&node, "camera-1", "offline");
    assert_eq!(online["epoch"], offline["epoch"]);
    let event = event(&mut watcher);
    assert_eq!(event["disconnectReason"], "CONNECTION_LOST", "{event}");
    assert_eq!(event["clientInitiatedDisconnect"], false, "{event}");
}

#[test]
fn a_disconnect_followed_by_an_immediate_reconnect_is_not_a_takeover() {
    const ROUNDS: usize = 20;
    let node = Node::start();
    let mut watcher = watcher(&node);
    for _ in 0..ROUNDS {
        RawMqtt::connected(node.endpoints.mqtt, "camera-1", 60).send(&[0xe0, 0]);
    }
    for round in 0..ROUNDS {
        let event = event(&mut watcher);
        let reason = &event["disconnectReason"];
        assert_eq!(reason, "CLIENT_INITIATED_DISCONNECT", "{round}: {event}");
    }
}

#[test]
fn a_silent_device_goes_offline_by_its_keep_alive() {
    let node = Node::start();
    let _device = RawMqtt::connected(node.endpoints.mqtt, "camera-1", 1);
    view(&node, "camera-1", "online");
    let offline = view(&node, "camera-1", "offline");
    assert!(
        offline["reason"]
            .to_string()
            .to_lowercase()
            .contains("keep"),
        "{offline}"
    );
}

#[test]
fn each_connection_has_a_higher_epoch_and_the_older_one_is_closed() {
    let node = Node::start();
    let mut first = RawMqtt::connected(node.endpoints.mqtt, "camera-1", 60);
    let before = view(&node, "camera-1", "online")["epoch"].as_u64();
    let _second = RawMqtt::connected(node.endpoints.mqtt, "camera-1", 60);
    assert!(first.is_closed_by_peer());
    let after = view(&node, "camera-1", "online")["epoch"].as_u64();
    assert!(before.is_some() && before < after, "{before:?} {after:?}");
}
