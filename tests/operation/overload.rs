//! G9, G12: near its memory limit, a node sheds load in a fixed order, and recovers.

use serde_json::json;
use umbel_testbed::http::metric;
use umbel_tests::{Https, Node, RawMqtt, Session, TEST_TIMEOUT, eventually, framed};

const JSON: [(&str, &str); 1] = [("content-type", "application/json")];
const QUOTA_EXCEEDED: u8 = 0x97;

fn read_metric(node: &Node, name: &str, labels: &str) -> f64 {
    metric(&node.http("GET", "/metrics", &[], b"").text(), name, labels)
}

fn stage(node: &Node) -> f64 {
    read_metric(node, "umbel_memory_shedding_stage", "")
}

fn has_shed(node: &Node, load: &str) -> bool {
    read_metric(node, "umbel_memory_shed_total", load) > 0.0
}

fn upload(node: &Node) -> u16 {
    let body = br#"{"events":[{"id":"1","kind":"k"}]}"#;
    node.http("POST", "/api/v1/devices/sensor/events", &JSON, body)
        .status
}

/// Starts a node whose memory one subscriber can fill.
fn small_node() -> Node {
    Node::with(&[
        ("UMBEL__MEMORY__LIMIT", "256MiB"),
        ("UMBEL__MQTT__QUEUE_BYTES_MAX", "1GiB"),
        ("UMBEL__MQTT__WRITE_TIMEOUT", "10m"),
    ])
}

#[test]
fn g12_a_flooded_node_rejects_messages_drops_a_stalled_subscriber_and_recovers() {
    let node = small_node();
    let [mut publisher, mut subscriber] = ["sensor", "subscriber"].map(|client| {
        let mut session = Session::new(client).keep_alive(600);
        assert_eq!(session.try_open(node.endpoints.mqtt), Some(0));
        session
    });
    let mut legacy = RawMqtt::connected(node.endpoints.mqtt, "legacy", 600);
    let mut slow = RawMqtt::connected(node.endpoints.mqtt, "slow", 600);
    slow.send(&framed(0x82, b"\0\x01\0\x05flood\x01"));
    slow.packet().unwrap();
    assert_eq!(subscriber.subscribe("news", 1), 1);

    // The slow subscriber takes every fourth message, so it does not count as stalled yet.
    let payload = "x".repeat(100_000);
    let rejection = (0..5_000).find_map(|n| {
        let code = publisher.publish("flood", &payload);
        if n % 4 == 0
            && let Some(message) = slow.packet()
        {
            slow.send(&framed(0x40, &message[11..13]));
        }
        (code != 0).then_some(code)
    });
    assert_eq!(rejection, Some(QUOTA_EXCEEDED));
    assert!(has_shed(&node, "messages"));
    legacy.send(&framed(0x32, b"\0\x04news\0\x01late"));

    eventually("the node recovers", || (stage(&node) < 1.0).then_some(()));
    assert!(has_shed(&node, "subscribers") && slow.is_closed_by_peer());
    assert_eq!(legacy.packet().unwrap(), [0x40, 2, 0, 1], "a late PUBACK");
    assert!(subscriber.message(TEST_TIMEOUT).is_some());
    assert_eq!(publisher.publish("flood", "again"), 0);
    RawMqtt::connected(node.endpoints.mqtt, "new", 600);
    assert!(upload(&node) < 300);
}

#[test]
fn g9_a_node_without_free_memory_serves_only_operators_and_heartbeats() {
    let node = Node::with(&[("UMBEL__MEMORY__LIMIT", "1MiB")]);
    Https::administrator(&node).ok("PUT", "devices/sensor", &json!({}));
    let device = Https::new(
        node.endpoints.api,
        &node.endpoints.ca,
        Some(&node.issue("sensor")),
    );
    device.ok("POST", "devices/sensor/heartbeat", &json!({}));
    assert_eq!(
        device.call("GET", "devices/sensor", &json!(null)).status,
        503
    );
    assert_eq!(upload(&node), 503);
    assert_eq!(Session::new("sensor").try_open(node.endpoints.mqtt), None);
    for load in ["uploads", "connections", "requests"] {
        assert!(has_shed(&node, load), "{load}");
    }
    let readiness = node.get("/readyz?verbose").to_string();
    assert!(readiness.contains("near its memory limit"), "{readiness}");
}

#[test]
fn load_shedding_can_be_turned_off() {
    let node = Node::with(&[
        ("UMBEL__MEMORY__LIMIT", "1MiB"),
        ("UMBEL__MEMORY__SHED_LOAD", "false"),
    ]);
    RawMqtt::connected(node.endpoints.mqtt, "sensor", 600);
}
