//! Kafka sink tests against tansu, an in-memory Kafka-compatible broker that loses its topics and
//! producers when killed.

use std::{collections::BTreeMap, fs, net::SocketAddr, path::Path, process::Command};

use rustix::process::Signal;
use serde_json::json;
use umbel_testbed::free_addresses;
use umbel_tests::{Node, Server, TestCa, tansu, venv};

use crate::kafka_consumer::{Consumed, consume};
use crate::sinks::support::{Api, F2_FRAME, F2_TOPIC, client, pem, publish, telemetry};

/// Returns each device's values in topic order, and asserts that its records share a partition.
fn numbers(records: &[Consumed]) -> BTreeMap<&str, Vec<f64>> {
    let (mut numbers, mut partitions) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::new());
    for record in records {
        assert_eq!(record.value["device"], record.key);
        assert_eq!(
            *partitions.entry(&record.key).or_insert(record.partition),
            record.partition
        );
        let number = record.value["metrics"]["n"].as_f64().unwrap();
        numbers.entry(record.key.as_str()).or_default().push(number);
    }
    numbers
}

#[test]
#[ignore = "system: needs a Kafka broker"]
fn records_spooled_during_a_kafka_outage_arrive_in_per_device_order() {
    let (mut node, [address]) = (Node::start(), free_addresses().unwrap());
    let (api, mut kafka) = (
        Api(node.endpoints.http),
        tansu(node.folder(), address, address),
    );
    let spec = json!({"type": "kafka", "brokers": [address], "topic": "fleet", "partitions": 3, "streams": ["telemetry"]});
    api.put("sinks/lake", &spec);
    api.wait_for_delivered("lake", 0);
    api.test("lake", true, "`fleet` exists");
    let devices = ["a", "b", "c", "d", "e"];
    let send = |node: &Node, numbers: std::ops::Range<u32>| {
        let mut app = client(node.endpoints.mqtt, "gateway");
        for (n, device) in numbers.flat_map(|n| devices.map(|device| (n, device))) {
            publish(&mut app, &telemetry(device), &json!({ "n": n }));
        }
    };
    let expected = |numbers: std::ops::Range<u32>| {
        let numbers: Vec<_> = numbers.map(f64::from).collect();
        BTreeMap::from(devices.map(|device| (device, numbers.clone())))
    };
    send(&node, 0..10);
    api.wait_for_delivered("lake", 50);
    let first = consume(address, "fleet", 50);
    assert_eq!(numbers(&first), expected(0..10));
    assert!(
        first
            .iter()
            .all(|one| one.value["late"] == false && one.headers["umbel-id"] == one.value["id"])
    );

    kafka.kill();
    send(&node, 10..40);
    api.wait_for_failure("lake", "Kafka cannot be reached");
    api.test("lake", false, "Kafka cannot be reached");
    api.wait_for_status("lake", |status| {
        status["waiting"] == 150 && status["lag_seconds"] != 0.0
    });
    kafka.start_again();
    assert_eq!(api.wait_for_delivered("lake", 200)["dropped"], 0);
    assert_eq!(numbers(&consume(address, "fleet", 150)), expected(10..40));

    // Acknowledged messages are in the spool and survive a node crash.
    kafka.kill();
    send(&node, 40..50);
    node.restart();
    kafka.start_again();
    Api(node.endpoints.http).wait_for_status("lake", |status| {
        status["waiting"] == 0 && status["delivered"] == 50
    });
    let spooled = consume(address, "fleet", 50);
    assert_eq!(numbers(&spooled), expected(40..50));
    assert!(
        spooled
            .iter()
            .all(|one| one.value["late"] == true && one.headers["umbel-late"] == "true")
    );
}

#[test]
#[ignore = "system: needs a Kafka broker"]
fn consumers_of_the_f2_pipeline_and_of_cloud_events_get_their_formats() {
    let node = Node::with(&[("UMBEL__MQTT__MAX_PACKET_SIZE", "256KiB")]);
    let [address] = free_addresses().unwrap();
    let (api, _kafka) = (
        Api(node.endpoints.http),
        tansu(node.folder(), address, address),
    );
    let ids = api.f2_stream(None);
    for (name, fields) in [
        ("raw", json!({"format": "f2-raw"})),
        (
            "processed",
            json!({"format": "f2-processed", "streams": ["climate"], "ids": ids}),
        ),
        (
            "events",
            json!({"format": "cloudevents", "topics": ["any/#"]}),
        ),
    ] {
        let mut spec = fields;
        (spec["type"], spec["brokers"]) = (json!("kafka"), json!([address]));
        (spec["topic"], spec["partitions"]) = (json!(name), json!(1));
        api.put(&format!("sinks/{name}"), &spec);
        api.wait_for_delivered(name, 0);
    }
    let mut app = client(node.endpoints.mqtt, "app");
    let payload = json!({"timestamp": "2026-12-05 08:00:30.250000", "data": F2_FRAME});
    for topic in [
        &F2_TOPIC.replace("sensor-1", "sensor-6"),
        &F2_TOPIC.replace("a1", "ff"),
        F2_TOPIC,
    ] {
        publish(&mut app, topic, &payload);
    }
    let raw = consume(address, "raw", 3).remove(2);
    let time = &raw.value["timestamp"];
    let expected = json!({
        "timestamp": time, "topic": F2_TOPIC, "topic_type": "tele", "device_mac": "f2-02005e1000a1", "mode": "sensor-mode",
        "connector": "J1", "connector_raw": "J1", "component": "sensor-1", "payload": payload, "qos": 1, "retain": false,
    });
    assert_eq!(
        (raw.key.as_str(), &raw.value),
        ("f2-02005e1000a1", &expected)
    );
    assert_eq!(
        api.wait_for_delivered("processed", 1)["skipped"],
        2,
        "an unknown pin, an unknown controller"
    );
    for (record, (id, value)) in
        consume(address, "processed", 3)
            .iter()
            .zip([(1, 24.5), (2, 45.1), (3, 680.0)])
    {
        let expected = json!({
            "timestamp": time, "device_id": 5, "datapoint_id": id, "deviceid": 5, "datapointid": id, "value": value,
            "controller_device_id": 1, "connector": "J1", "component": "sensor-1",
        });
        assert_eq!(
            (&record.key, &record.value),
            (&format!("5:{id}"), &expected)
        );
    }

    a_record_too_large_blocks_no_cloud_event(&node, address);
}

fn a_record_too_large_blocks_no_cloud_event(node: &Node, at: SocketAddr) {
    let (api, mut app) = (
        Api(node.endpoints.http),
        client(node.endpoints.mqtt, "other"),
    );
    // JSON escaping makes this six times longer, which exceeds Kafka's limit.
    assert!(app.publish("any/large", &"\u{1}".repeat(200_000)) < 0x80);
    publish(&mut app, "any/small", &json!(7));
    assert_eq!(api.wait_for_delivered("events", 1)["dead_letters"], 1);
    let dead = api.dead_letters("events").remove(0);
    assert!(
        dead["reason"].as_str().unwrap().contains("too large"),
        "{dead}"
    );
    let event = consume(at, "events", 1).remove(0);
    assert_eq!(
        event.headers["content-type"],
        "application/cloudevents+json"
    );
    assert_eq!(
        (&event.value["type"], &event.value["data"]["payload"]),
        (&json!("umbel.message.v1"), &json!(7))
    );
}

/// tansu cannot combine TLS and authentication, so a proxy provides both.
#[test]
#[ignore = "slow, system: needs OpenSSL and a Kafka broker"]
fn the_kafka_sink_verifies_tls_and_authenticates() {
    let (node, [inner, outer]) = (Node::with_kafka_tls(), free_addresses().unwrap());
    let (api, folder) = (Api(node.endpoints.http), node.folder());
    TestCa::create(folder).issue("umbel");
    let _kafka = tansu(folder, inner, outer);
    let mut command = Command::new(venv().join("bin/python"));
    command
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/python/kafka_login.py"))
        .args([outer, inner].map(|at| at.port().to_string()))
        .arg(folder.join("ca"));
    let _proxy = Server::start(command, outer, folder.join("proxy.log"), Signal::KILL);
    let mut spec = json!({
        "type": "kafka", "brokers": [outer], "topic": "t", "streams": "*",
        "ca": fs::read_to_string(&node.endpoints.ca).unwrap(), "certificate": pem(folder, "umbel.pem"), "key": pem(folder, "umbel.key"),
        "sasl": "SCRAM-SHA-512", "username": "umbel", "password": "not this one",
    });
    api.put("sinks/safe", &spec);
    api.wait_for_failure("safe", "certificate verify failed");
    spec["ca"] = pem(folder, "ca.pem").into();
    api.put("sinks/safe", &spec);
    api.wait_for_failure("safe", "wrong password");
    spec["password"] = "open sesame".into();
    let mut device = client(node.endpoints.mqtt, "d");
    for (count, mechanism) in (1..).zip(["SCRAM-SHA-512", "PLAIN"]) {
        spec["sasl"] = mechanism.into();
        api.put("sinks/safe", &spec);
        publish(&mut device, &telemetry("d"), &json!({"n": 1}));
        api.wait_for_status("safe", |status| {
            status["state"] == "ok" && status["delivered"].as_u64() >= Some(count)
        });
    }
    assert!(!node.log().contains("not this one") && !node.log().contains("sesame"));
}
