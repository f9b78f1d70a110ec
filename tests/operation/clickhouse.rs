//! A node with its history in ClickHouse: outages, switching backends, and TLS.

use serde_json::{Value, json};
use umbel_tests::{ClickHouseServer, Node, Session, TestCa, eventually};

const HISTORY: &str = "/api/v1/devices/oven/history?metric=t";

/// Returns the reason code.
fn report(node: &Node, payload: &Value) -> u8 {
    let mut oven = Session::new("oven");
    assert_eq!(oven.try_open(node.endpoints.mqtt), Some(0));
    oven.publish("umbel/devices/oven/telemetry", &payload.to_string())
}

fn complete_history(node: &Node) -> Value {
    eventually("the history is complete", || {
        let series = node.http("GET", HISTORY, &[], b"").json();
        let points = series["points"].as_array()?.iter();
        (series["missing_nodes"] == json!([]))
            .then(|| points.map(|point| point["value"].clone()).collect())
    })
}

fn assert_unavailable(node: &Node) {
    let response = node.http("GET", HISTORY, &[], b"");
    assert_eq!(response.status, 503, "{}", response.text());
    assert_eq!(response.json()["type"], "/api/problems/history-unavailable");
}

#[test]
#[ignore = "system: needs chdb"]
fn an_outage_affects_only_history_and_the_spool_survives_a_crash() {
    let server = ClickHouseServer::start();
    let mut node = server.start_node(&[]);
    server.fault("lose_response");
    assert_eq!(report(&node, &json!([{"t": 1}, {"t": 1}])), 0);

    server.fault("down");
    node.restart_with(&[("UMBEL__HISTORY__WHEN_UNAVAILABLE", "reject")]);
    assert_eq!(report(&node, &json!({"t": 2})), 0x83);
    assert_unavailable(&node);
    assert!(
        node.get("/api/v1/cluster/nodes")
            .to_string()
            .contains("ClickHouse")
    );

    let mut lamp = Session::new("lamp");
    assert_eq!(lamp.try_open(node.endpoints.mqtt), Some(0));
    assert_eq!(
        lamp.publish(
            "$aws/things/lamp/shadow/update",
            r#"{"state":{"reported":{"on":1}}}"#
        ),
        0
    );
    assert_eq!(
        node.get("/api/v1/devices/lamp/shadows/$classic")["version"],
        1
    );
    assert_eq!(node.get("/api/v1/devices/lamp")["state"], "online");

    server.fault("none");
    assert_eq!(complete_history(&node), json!([1.0, 1.0]));
    server.fault("mid_response");
    assert_unavailable(&node);
}

#[test]
#[ignore = "system: needs chdb"]
fn history_stays_readable_after_a_switch_over_tls_and_back() {
    let folder = tempfile::tempdir().unwrap();
    TestCa::create(folder.path());
    let server = ClickHouseServer::with_tls(&folder.path().join("ca"));
    let mut node = Node::start();
    assert_eq!(report(&node, &json!({"t": 1})), 0);

    node.restart_with(&[
        ("UMBEL__HISTORY__BACKEND", "clickhouse"),
        (
            "UMBEL__HISTORY__CLICKHOUSE__URLS",
            &format!("['{}']", server.url),
        ),
        (
            "UMBEL__HISTORY__CLICKHOUSE__PASSWORD_FILE",
            &server.password_file,
        ),
    ]);
    assert_eq!(report(&node, &json!({"t": 2})), 0);
    // The node does not trust the server's CA yet.
    assert_unavailable(&node);

    let ca = folder.path().join("ca/ca.pem");
    node.restart_with(&[("UMBEL__HISTORY__CLICKHOUSE__CA", ca.to_str().unwrap())]);
    assert_eq!(complete_history(&node), json!([1.0, 2.0]));

    node.restart_with(&[("UMBEL__HISTORY__BACKEND", "embedded")]);
    assert_eq!(report(&node, &json!({"t": 3})), 0);
    assert_eq!(complete_history(&node), json!([1.0, 2.0, 3.0]));
}

#[test]
#[ignore = "system: needs chdb"]
fn a_switch_back_during_an_outage_serves_local_history_and_shows_the_spool() {
    let server = ClickHouseServer::start();
    let mut node = server.start_node(&[]);
    server.fault("down");
    assert_eq!(report(&node, &json!({"t": 1})), 0);

    node.restart_with(&[("UMBEL__HISTORY__BACKEND", "embedded")]);
    assert_eq!(report(&node, &json!({"t": 2})), 0);
    eventually("the local report is readable", || {
        let series = node.get(HISTORY);
        assert_eq!(series["missing_nodes"], json!([1]));
        (series["points"][0]["value"] == 2.0).then_some(())
    });

    node.restart_with(&[("UMBEL__HISTORY__CLICKHOUSE__URLS", "[]")]);
    eventually("the spool is a gap", || {
        (node.get(HISTORY)["damaged_nodes"] == json!([1])).then_some(())
    });
    let nodes = node.get("/api/v1/cluster/nodes").to_string();
    assert!(nodes.contains("history-spool"), "{nodes}");
}

#[test]
#[ignore = "system: needs chdb"]
fn a_sample_that_both_backends_store_is_listed_once() {
    let server = ClickHouseServer::start();
    let node = server.start_node(&[("UMBEL__HISTORY__BACKEND", "embedded")]);
    assert_eq!(report(&node, &json!({"t": 1})), 0);
    assert_eq!(complete_history(&node), json!([1.0]));

    let series = node.get(HISTORY);
    let at = series["points"][0]["at"].as_str().unwrap();
    server.sql(&format!(
    "INSERT INTO reports (device, at, received, layout, readings) \
     SELECT 'oven', toUnixTimestamp64Milli(parseDateTime64BestEffort('{at}')) AS time, time, 't\\n', [number + 1] \
     FROM numbers(2)"
));
    assert_eq!(complete_history(&node), json!([1.0, 2.0]));
}
