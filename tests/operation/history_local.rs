//! History with local time zones, and with heartbeat status and errors.

use serde_json::{Value, json};
use umbel_core::time::Timestamp;
use umbel_tests::{ClickHouseServer, Node, Session, eventually};

use crate::operation::alerts::define;

const DAY: u64 = 86_400_000;

fn get(node: &Node, path: &str) -> Value {
    node.http("GET", &format!("/api/v1/{path}"), &[], b"")
        .json()
}

fn now(node: &Node) -> u64 {
    let at = get(node, "history/presence?limit=1");
    Timestamp::parse(at["at"].as_str().unwrap())
        .unwrap()
        .millis()
}

#[test]
fn history_keeps_local_days_and_the_health_of_each_heartbeat() {
    let node = Node::start();
    local_times_are_grouped_into_local_days(&node);
    heartbeats_keep_their_status_and_errors(&node);
}

#[test]
#[ignore = "system: needs chdb"]
fn clickhouse_keeps_local_days_and_the_health_of_each_heartbeat() {
    let server = ClickHouseServer::start();
    let node = server.start_node(&[]);
    local_times_are_grouped_into_local_days(&node);
    heartbeats_keep_their_status_and_errors(&node);
}

fn local_times_are_grouped_into_local_days(node: &Node) {
    let spec = json!({"topics": ["umbel/devices/{device}/local"], "time_pointer": "/at", "time_zone": "Asia/Singapore"});
    define(node, "streams/local", &spec);
    let today = now(node);
    let [day, next_day] = [3, 2].map(|ago| {
        let time = Timestamp::from_millis(today - ago * DAY).rfc3339();
        time.split_once('T').unwrap().0.to_owned()
    });
    let mut meter = Session::new("meter");
    assert_eq!(meter.try_open(node.endpoints.mqtt), Some(0));
    let topic = "umbel/devices/meter/local";
    eventually("the stream reads messages", || {
        assert!(meter.publish(topic, r#"{"ready":1}"#) < 0x80);
        get(node, "devices/meter/metrics")["metrics"]
            .get("ready")
            .map(drop)
    });
    let batch = json!([
        {"at": format!("{next_day} 00:30:00"), "kwh": 9},
        {"at": format!("{day} 00:30:00"), "kwh": 1},
        {"at": format!("{day} 23:30:00"), "kwh": 3},
    ]);
    assert!(meter.publish(topic, &batch.to_string()) < 0x80);

    let path = format!("devices/meter/history?metric=kwh&from={day}&to={next_day}&step=1d");
    let point = eventually("one local day with both of its samples", || {
        let series = get(node, &format!("{path}&time_zone=Asia/Singapore"));
        let points = series["points"].as_array()?;
        (points.len() == 1 && points[0]["count"] == 2).then(|| points[0].clone())
    });
    assert_eq!(
        (point["min"].as_f64(), point["max"].as_f64()),
        (Some(1.0), Some(3.0))
    );
    assert_eq!(
        Timestamp::parse(point["at"].as_str().unwrap()).unwrap(),
        Timestamp::parse(&format!("{day}T00:00:00+08:00")).unwrap()
    );
    let unknown = node.http(
        "GET",
        &format!("/api/v1/{path}&time_zone=Asia/Nowhere"),
        &[],
        b"",
    );
    assert_eq!(unknown.status, 400);
}

fn heartbeats_keep_their_status_and_errors(node: &Node) {
    let body = br#"{"status":"error","errors":["no frames"],"metrics":{"t":NaN,"cpu":45}}"#;
    let headers = [("content-type", "application/json")];
    let response = node.http("POST", "/api/v1/devices/box/heartbeat", &headers, body);
    assert_eq!(response.status, 200, "{}", response.text());
    assert!(response.json()["not_kept"].is_string());
    let heartbeat = eventually("the heartbeat with its status", || {
        let first = get(node, "devices/box/heartbeats")["items"][0].clone();
        (first["status"] == "error").then_some(first)
    });
    assert_eq!(heartbeat["errors"], json!(["no frames"]));
    assert_eq!(heartbeat["metrics"], json!({"cpu": 45.0}));
}
