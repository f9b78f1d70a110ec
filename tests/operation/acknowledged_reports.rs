//! A node acknowledges a report only after it has stored it.

use std::{fs, time::Duration};

use umbel_tests::{Node, RawMqtt, Session, eventually, framed};

const TOPIC: &str = "umbel/devices/meter/telemetry";

/// An MQTT 3.1.1 PUBLISH with QoS 1.
fn publish(topic: &str, id: u8) -> Vec<u8> {
    let length = u8::try_from(topic.len()).unwrap();
    let payload = format!(r#"{{"n":{id}}}"#);
    let body = [&[0, length], topic.as_bytes(), &[0, id], payload.as_bytes()];
    framed(0x32, &body.concat())
}

#[test]
fn acknowledged_reports_survive_a_kill_and_unstored_ones_are_rejected() {
    let mut node = Node::start();
    let mut meter = RawMqtt::connected(node.at.mqtt, "meter", 60);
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
    assert_eq!(meter.try_open(node.at.mqtt), Some(0));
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
    let mut legacy = RawMqtt::connected(node.at.mqtt, "meter", 60);
    legacy.send(&publish(TOPIC, 1));
    eventually("the session has retried the write twice", || {
        let streams = node.get("/api/v1/stream-status");
        let mut streams = streams["items"].as_array()?.iter();
        let telemetry = streams.find(|stream| stream["name"] == "telemetry")?;
        (telemetry["reports"].as_u64()? >= 3).then_some(())
    });
    legacy.set_read_timeout(Duration::from_millis(1));
    assert_eq!(legacy.packet(), None);

    let mut meter = Session::new("meter");
    assert_eq!(meter.try_open(node.at.mqtt), Some(0));
    assert_eq!(meter.publish(TOPIC, r#"{"n":1}"#), 0x83);
    assert_eq!(meter.publish(topic(1), "{}"), 0);
    let json = [("content-type", "application/json")];
    let heartbeat = node.http("POST", "/api/v1/devices/box/heartbeat", &json, b"{}");
    assert_eq!(heartbeat.status, 503, "{}", heartbeat.text());
    let message = serde_json::json!({"topic": TOPIC, "payload": r#"{"n":1}"#, "qos": 1});
    let posted = node.http(
        "POST",
        "/api/v1/messages",
        &json,
        message.to_string().as_bytes(),
    );
    assert_eq!(posted.status, 504, "{}", posted.text());
}
