//! `umbel ctl` with and without a reachable node.

use serde_json::{Value, json};
use umbel_tests::{Node, Outcome, RawMqtt, umbel};

fn ctl(node: &Node, arguments: &[&str]) -> Outcome {
    let server = format!("http://{}", node.endpoints.http);
    umbel(&[&["ctl", "--server", &server], arguments].concat())
}

fn expect_success(outcome: Outcome) -> String {
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    outcome.out
}

#[test]
fn an_operator_sees_and_changes_a_fleet() {
    let node = Node::start();
    let mut lamp = RawMqtt::connected(node.endpoints.mqtt, "lamp", 60);

    let status = expect_success(ctl(&node, &["status"]));
    for check in ["shards", "storage", "state"] {
        assert!(status.contains(check), "{status}");
    }
    let devices = expect_success(ctl(&node, &["devices"]));
    assert!(
        devices.starts_with("ID") && devices.contains("lamp  online"),
        "{devices}"
    );
    let devices: Value =
        serde_json::from_str(&expect_success(ctl(&node, &["devices", "-o", "json"]))).unwrap();
    assert_eq!(devices["items"][0]["id"], "lamp");
    let device = expect_success(ctl(&node, &["device", "lamp"]));
    assert!(device.contains("127.0.0.1"), "{device}");

    expect_success(ctl(
        &node,
        &["shadow", "set", "lamp", "--desired", r#"{"on":true}"#],
    ));
    let shadow: Value = serde_json::from_str(&expect_success(ctl(
        &node,
        &["shadow", "get", "lamp", "-o", "json"],
    )))
    .unwrap();
    assert_eq!(shadow["desired"], json!({"on": true}));
    let stale = ctl(
        &node,
        &[
            "shadow",
            "set",
            "lamp",
            "--desired",
            "{}",
            "--if-version",
            "9",
        ],
    );
    assert_eq!(stale.code, Some(3), "{stale:?}");
    let named_shadow = ctl(&node, &["shadow", "get", "lamp", "config"]);
    assert_eq!(named_shadow.code, Some(3), "{named_shadow:?}");

    let clients = expect_success(ctl(&node, &["clients"]));
    assert!(clients.contains("lamp"), "{clients}");
    expect_success(ctl(&node, &["kick", "lamp"]));
    assert!(lamp.is_closed_by_peer());
    assert_eq!(ctl(&node, &["kick", "nobody"]).code, Some(3));
    assert_eq!(
        ctl(&node, &["shadow", "set", "lamp", "--desired", "on"]).code,
        Some(2)
    );
    assert_eq!(ctl(&node, &["devices", "--state", "asleep"]).code, Some(2));
}

#[test]
fn a_connection_error_names_the_server() {
    let dead = umbel(&["ctl", "--server", "http://127.0.0.1:1", "status"]);
    assert_eq!(dead.code, Some(1));
    assert!(dead.error.contains("http://127.0.0.1:1"), "{}", dead.error);
    assert!(dead.error.contains("refused"), "{}", dead.error);
    let short = umbel(&["ctl", "--server", "127.0.0.1:1", "status"]);
    assert_eq!(short.code, Some(1), "{short:?}");
    assert!(short.error.contains("http://127.0.0.1:1"), "{short:?}");
    let secure = umbel(&["ctl", "--server", "https://127.0.0.1:1", "status"]);
    assert_eq!(secure.code, Some(1), "{secure:?}");
    let odd = umbel(&["ctl", "--server", "ftp://127.0.0.1:1", "status"]);
    assert_eq!(odd.code, Some(2), "{odd:?}");
}
