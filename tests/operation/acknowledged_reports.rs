//! A node acknowledges a report only after it has stored it.

use std::{fs, time::Duration};

use serde_json::json;
use umbel_tests::{Node, RawMqtt, Session, TEST_TIMEOUT, eventually, framed};

use super::alerts::define;

const TOPIC: &str = "umbel/devices/meter/telemetry";

/// An MQTT 3.1.1 PUBLISH with QoS 1.
fn publish(topic: &str, id: u8) -> Vec<u8> {
    let length = u8::try_from(topic.len()).unwrap();
    let payload = format!(r#"{{"n":{id}}}"#);
    let body = [&[0, length], topic.as_bytes(), &[0, id], payload.as_bytes()];
    framed(0x32, &body.concat())
}

/// Sums a counter over its labels.
fn total(node: &Node, metric: &str) -> u64 {
    let page = node.http("GET", "/metrics", &[], b"").text();
    let lines = page.lines().filter(|line| line.starts_with(metric));
    lines
        .filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok())
        .sum()
}

#[test]
fn acknowledged_reports_survive_a_kill_and_unstored_ones_are_rejected() {
    let mut node = Node::start();
    let mut meter = RawMqtt::connected(node.endpoints.mqtt, "meter", 60);
    // Every other message has no stream and completes at once, but must keep its place.
    let topic = |id: u8| [TOPIC, "umbel/devices/meter/other"][usize::from(id % 2)];
    meter.send(
        &(1..=200)
            .flat_map(|id| publish(topic(id), id))
            .collect::<Vec<_>>(),
    );
    for id in 1..=200 {
        assert_eq!(meter.packet().unwrap(), [0x40, 2, 0, id]);
    }
    node.restart();
    let series = node.get("/api/v1/devices/meter/history?metric=n&step=200y");
    assert_eq!(series["points"][0]["count"], 100);

    let mut meter = Session::new("meter");
    assert_eq!(meter.try_open(node.endpoints.mqtt), Some(0));
    assert_eq!(meter.publish(TOPIC, r#"{"battery":5}"#), 0);
    meter.disconnect();
    assert_eq!(node.terminate(), Some(0));
    let history = node.folder().join("data/state/history");
    fs::remove_dir_all(&history).unwrap();
    fs::write(&history, "not a folder").unwrap();
    node.restart();
    eventually("the latest value is back, without the history", || {
        let latest = node.get("/api/v1/devices/meter/metrics");
        (latest["metrics"]["battery"]["value"] == 5.0).then_some(())
    });
    let mut legacy = RawMqtt::connected(node.endpoints.mqtt, "meter", 60);
    legacy.send(&publish(TOPIC, 1));
    eventually("the session has retried the write twice", || {
        (total(&node, "umbel_history_dropped_total") >= 3).then_some(())
    });
    legacy.set_read_timeout(Duration::from_millis(1));
    assert_eq!(legacy.packet(), None);

    let mut meter = Session::new("meter");
    assert_eq!(meter.try_open(node.endpoints.mqtt), Some(0));
    assert_eq!(meter.publish(TOPIC, r#"{"n":1}"#), 0x83);
    assert_eq!(meter.publish(topic(1), "{}"), 0);
    let json = [("content-type", "application/json")];
    let heartbeat = node.http("POST", "/api/v1/devices/box/heartbeat", &json, b"{}");
    assert_eq!(heartbeat.status, 503, "{}", heartbeat.text());
    let message = json!({"topic": TOPIC, "payload": r#"{"n":1}"#, "qos": 1});
    let posted = node.http(
        "POST",
        "/api/v1/messages",
        &json,
        message.to_string().as_bytes(),
    );
    assert_eq!(posted.status, 504, "{}", posted.text());
}

#[test]
fn a_retry_for_failed_spools_repeats_no_report_rule_or_delivery() {
    let node = Node::start();
    let spools = node.folder().join("data/state/spool");
    fs::write(&spools, "not a folder").unwrap();
    let sink = json!({"type": "webhook", "url": format!("http://{}/", node.endpoints.http), "paused": true, "topics": [TOPIC, "copies"]});
    define(&node, "sinks/hook", &sink);
    let actions = json!([{"type": "republish", "topic": "copies", "qos": 1}, {"type": "sink", "sink": "hook"}]);
    define(
        &node,
        "rules/copy",
        &json!({"sql": format!("SELECT * FROM '{TOPIC}'"), "actions": actions}),
    );
    let mut reader = Session::new("reader");
    assert_eq!(reader.try_open(node.endpoints.mqtt), Some(0));
    reader.subscribe("copies", 1);
    let sink_status = || node.get("/api/v1/sinks/hook")["status"].take();
    eventually("the sink has failed to open its spool", || {
        sink_status()["last_error"].is_object().then_some(())
    });

    let mut meter = RawMqtt::connected(node.endpoints.mqtt, "meter", 60);
    meter.send(&publish(TOPIC, 1));
    eventually("each of the three records has failed twice", || {
        (total(&node, "umbel_sink_dropped_total") >= 6).then_some(())
    });
    fs::remove_file(&spools).unwrap();
    assert_eq!(meter.packet().unwrap(), [0x40, 2, 0, 1]);

    assert_eq!(sink_status()["waiting"], 3);
    let series = node.get("/api/v1/devices/meter/history?metric=n&step=200y");
    assert_eq!(series["points"][0]["count"], 1);
    reader.publish("copies", "end");
    let copies = [(); 2].map(|()| reader.message(TEST_TIMEOUT).unwrap().payload);
    assert_eq!(copies, [r#"{"n":1}"#, "end"]);
}
