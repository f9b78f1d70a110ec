//! A device that has a certificate and `curl`, and no MQTT.

use serde_json::Value;

use crate::operation::enrolment::{shell_ok, start_tls_node};

#[test]
#[ignore = "system: needs curl"]
fn a_device_sends_http_heartbeats_with_its_certificate() {
    let node = start_tls_node();
    shell_ok(&node, "umbel ca --dir ca issue door-7 --out .");
    let send = |device: &str| {
        let line = format!(
            "curl -sS --cacert ca/ca.pem --cert door-7.pem --key door-7.key -w '\\n%{{http_code}}' \
             --json '{{\"metrics\":{{\"cpu_percent\":45.2}}}}' $API/api/v1/devices/{device}/heartbeat"
        );
        let out = shell_ok(&node, &line);
        let (body, status) = out.trim().rsplit_once('\n').unwrap();
        let body: Value = serde_json::from_str(body).unwrap();
        (status.to_owned(), body)
    };
    let (status, response) = send("door-7");
    assert_eq!(
        (status.as_str(), &response["ack"]),
        ("200", &Value::Bool(true))
    );
    assert_eq!(response["config_update_available"], false);
    let device = node.http("GET", "/api/v1/devices/door-7", &[], b"").json();
    assert_eq!(device["state"], "online");
    assert_eq!(device["heartbeat"]["said"]["metrics"]["cpu_percent"], 45.2);
    assert_eq!(
        send("door-8").0,
        "403",
        "a device can send only its own heartbeats"
    );
    let other = node.http("GET", "/api/v1/devices/door-8", &[], b"");
    assert_eq!(other.status, 404);
}
