//! Devices with certificates send telemetry, and an operator defines streams and inspects their
//! output.

use serde_json::{Value, json};
use umbel_tests::{ConfiguredNode, eventually};

use crate::operation::enrolment::{shell, shell_ok, start_tls_node_with};

const STREAMS: &str = r#"
kind: stream
name: meters
spec:
  topics: ["umbel/devices/{device}/modbus"]
  format: hex
  metrics:
    - {name: volts, offset: 3, type: uint16, scale: 0.1}
---
kind: stream
name: gateways
spec:
  topics: ["umbel/devices/+/children"]
  device_pointer: /id
"#;

fn get(node: &ConfiguredNode, path: &str) -> Value {
    node.http("GET", &format!("/api/v1/{path}"), &[], b"")
        .json()
}

fn wait_for_metric(node: &ConfiguredNode, device: &str, metric: &str, value: f64) {
    eventually(format!("{device} has {metric} = {value}"), || {
        let latest = get(node, &format!("devices/{device}/metrics"));
        (latest["metrics"][metric]["value"] == value).then_some(())
    });
}

fn publish(node: &ConfiguredNode, level: &str, payload: &str) {
    let line = format!(
        "mosquitto_pub -h localhost -p $MQTTS --cafile ca/ca.pem --cert meter.pem --key meter.key -i meter -q 1 \
         -t umbel/devices/meter/{level} -m '{payload}'"
    );
    shell_ok(node, &line);
}

fn status(node: &ConfiguredNode, stream: &str) -> Value {
    serde_json::from_str(&shell_ok(
        node,
        &format!("umbel ctl stream status {stream} -o json"),
    ))
    .unwrap()
}

#[test]
#[ignore = "system: needs curl and Mosquitto"]
fn telemetry_updates_only_the_senders_latest_values() {
    let node = start_tls_node_with("[aws]\nbind = \"127.0.0.1:0\"\n");
    shell_ok(&node, "umbel ca --dir ca issue meter --out .");
    publish(&node, "telemetry", r#"{"battery":17,"air":{"co2":412.5}}"#);
    let yesterday = shell_ok(&node, "date -d yesterday +%FT%T%z");
    let late = json!({"timestamp": yesterday.trim(), "battery": 99, "old": 1});
    publish(&node, "telemetry", &late.to_string());
    wait_for_metric(&node, "meter", "old", 1.0);
    wait_for_metric(&node, "meter", "battery", 17.0);
    assert!(shell_ok(&node, "umbel ctl device meter").contains("air.co2"));
    assert_eq!(
        get(&node, "devices/count?q=metrics.battery:%3C20")["count"],
        1
    );

    let https = "curl -fsS --cacert ca/ca.pem --cert meter.pem --key meter.key";
    shell_ok(
        &node,
        &format!(
            r#"{https} --json '{{"metrics":{{"cpu":45.2}}}}' $API/api/v1/devices/meter/heartbeat"#
        ),
    );
    wait_for_metric(&node, "meter", "cpu", 45.2);

    std::fs::write(node.folder().join("streams.yaml"), STREAMS).unwrap();
    shell_ok(&node, "umbel ctl apply -f streams.yaml");
    let test_command = "umbel ctl stream test meters --topic umbel/devices/m/modbus";
    let dry_run: Value = serde_json::from_str(&shell_ok(
        &node,
        &format!("echo 01 03 04 09 00 | {test_command}"),
    ))
    .unwrap();
    assert_eq!(
        (&dry_run["device"], &dry_run["metrics"]),
        (&json!("m"), &json!({"volts": 230.4}))
    );
    let short = shell(&node, &format!("echo 01 03 | {test_command}"));
    assert_eq!(short.code, Some(3), "{short:?}");
    assert!(short.error.contains("it needs 5 bytes"), "{short:?}");
    publish(&node, "modbus", "01 03 04 09 00");
    publish(&node, "modbus", "rubbish");
    wait_for_metric(&node, "meter", "volts", 230.4);
    let meters = status(&node, "meters");
    assert_eq!(
        [&meters["messages"], &meters["reports"], &meters["failures"]],
        [2, 1, 1]
    );
    assert_eq!(meters["last_failure"]["payload"], "rubbish");

    let batch = |n: u8| format!(r#"[{{"id":"victim","n":{n}}},{{"id":"meter","n":{n}}}]"#);
    publish(&node, "children", &batch(1));
    wait_for_metric(&node, "meter", "n", 1.0);
    let topic = format!(
        "https://localhost:{}/topics/umbel%2Fdevices%2Fmeter%2Fchildren",
        node.listener_address("aws").port()
    );
    shell_ok(
        &node,
        &format!("{https} --data-binary '{}' '{topic}?qos=1'", batch(2)),
    );
    wait_for_metric(&node, "meter", "n", 2.0);
    let gateways = status(&node, "gateways");
    assert_eq!([&gateways["reports"], &gateways["failures"]], [2, 2]);
    assert_eq!(get(&node, "devices/victim/metrics")["status"], 404);

    let group = "kind: group\nname: weak\nspec: {query: 'metrics.battery:<20'}";
    std::fs::write(node.folder().join("group.yaml"), group).unwrap();
    let refused = shell(&node, "umbel ctl apply -f group.yaml");
    assert!(
        refused.error.contains("only in lists and counts"),
        "{refused:?}"
    );
}
