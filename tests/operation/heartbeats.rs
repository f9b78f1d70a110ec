//! A device that has a certificate and `curl`, and no MQTT.

use serde_json::Value;

use crate::operation::enrolment::{done, doors};

#[test]
#[ignore = "system: needs curl"]
fn a_device_without_mqtt_says_with_its_certificate_that_it_is_there() {
    let node = doors();
    done(&node, "umbel ca --dir ca issue door-7 --out .");
    let send = |device: &str| {
        let line = format!(
            "curl -sS --cacert ca/ca.pem --cert door-7.pem --key door-7.key -w '\\n%{{http_code}}' \
             --json '{{\"metrics\":{{\"cpu_percent\":45.2}}}}' $API/api/v1/devices/{device}/heartbeat"
        );
        let out = done(&node, &line);
        let (body, status) = out.trim().rsplit_once('\n').unwrap();
        let body: Value = serde_json::from_str(body).unwrap();
        (status.to_owned(), body)
    };
    let (status, answer) = send("door-7");
    assert_eq!(
        (status.as_str(), &answer["ack"]),
        ("200", &Value::Bool(true))
    );
    assert_eq!(answer["config_update_available"], false);
    let device = node.http("GET", "/api/v1/devices/door-7", &[], b"").json();
    assert_eq!(device["state"], "online");
    assert_eq!(device["heartbeat"]["said"]["metrics"]["cpu_percent"], 45.2);
    assert_eq!(send("door-8").0, "403", "it speaks for itself only");
    let other = node.http("GET", "/api/v1/devices/door-8", &[], b"");
    assert_eq!(other.status, 404);
}
