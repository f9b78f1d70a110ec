//! Shared helpers for the sink tests.

use std::{fs, net::SocketAddr, path::Path};

use serde_json::{Value, json};
use umbel_testbed::until;
use umbel_tests::{HttpResponse, Session, TEST_TIMEOUT, request, umbel};

/// The frame of a climate sensor: 24.5 °C, 45.1 %, 680 ppm.
pub(crate) const F2_FRAME: &str = "01 03 06 09 92 11 9E 02 A8 FC 3D";
pub(crate) const F2_TOPIC: &str = "tele/f2-02005e1000a1/sensor-mode/J1/sensor-1";

/// The API of a node.
#[derive(Clone, Copy)]
pub(crate) struct Api(pub(crate) SocketAddr);

impl Api {
    pub(crate) fn send(self, method: &str, path: &str, spec: &Value) -> HttpResponse {
        let content = if method == "PATCH" {
            "application/merge-patch+json"
        } else {
            "application/json"
        };
        let (path, body) = (
            format!("/api/v1/{path}"),
            json!({ "spec": spec }).to_string(),
        );
        request(
            self.0,
            method,
            &path,
            &[("content-type", content)],
            body.as_bytes(),
        )
        .unwrap()
    }

    pub(crate) fn get(self, path: &str) -> Value {
        let response = request(self.0, "GET", &format!("/api/v1/{path}"), &[], b"").unwrap();
        assert_eq!(response.status, 200, "{}", response.text());
        response.json()
    }

    pub(crate) fn put(self, path: &str, spec: &Value) {
        let response = self.send("PUT", path, spec);
        assert!(response.status < 300, "{}", response.text());
    }

    pub(crate) fn patch(self, sink: &str, spec: &Value) {
        let response = self.send("PATCH", &format!("sinks/{sink}"), spec);
        assert_eq!(response.status, 200, "{}", response.text());
    }

    /// Waits until the sink's status satisfies `condition`, and returns it.
    #[track_caller]
    pub(crate) fn wait_for_status(self, sink: &str, condition: impl Fn(&Value) -> bool) -> Value {
        let mut last = Value::Null;
        let result = until(TEST_TIMEOUT, "the status", || {
            last = self.get(&format!("sinks/{sink}"))["status"].take();
            Ok(condition(&last).then_some(()))
        });
        assert!(result.is_ok(), "{sink} stays {last}");
        last
    }

    /// Waits until the sink is healthy, has delivered `count` records and has none waiting.
    #[track_caller]
    pub(crate) fn wait_for_delivered(self, sink: &str, count: u64) -> Value {
        self.wait_for_status(sink, |status| {
            status["state"] == "ok" && status["waiting"] == 0 && status["delivered"] == count
        })
    }

    /// Waits until the sink fails with an error that contains `expected_text`.
    #[track_caller]
    pub(crate) fn wait_for_failure(self, sink: &str, expected_text: &str) {
        self.wait_for_status(sink, |status| {
            let detail = status["last_error"]["detail"].as_str().unwrap_or_default();
            status["state"] == "failing" && detail.contains(expected_text)
        });
    }

    /// Runs the connection test of a sink, and checks its result.
    #[track_caller]
    pub(crate) fn test(self, sink: &str, ok: bool, expected_text: &str) {
        let result = self
            .send("POST", &format!("sinks/{sink}/test"), &Value::Null)
            .json();
        assert_eq!(result["ok"], ok, "{result}");
        assert!(
            result["detail"].as_str().unwrap().contains(expected_text),
            "{result}"
        );
    }

    pub(crate) fn dead_letters(self, sink: &str) -> Vec<Value> {
        let letters = self.get(&format!("sinks/{sink}/dead-letters"));
        letters["items"].as_array().unwrap().clone()
    }

    pub(crate) fn ctl(self, arguments: &[&str]) -> String {
        let server = format!("http://{}", self.0);
        let output = umbel(&[&["ctl", "--server", &server], arguments].concat());
        assert_eq!(output.code, Some(0), "{output:?}");
        output.out
    }

    /// Defines the stream `climate` for F2 controllers, and gives the `ids` of a sink for it.
    pub(crate) fn f2_stream(self, time_pointer: Option<&str>) -> Value {
        let mut spec = json!({
            "topics": ["tele/{device}/sensor-mode/+/+"], "format": "hex", "frame_pointer": "/data",
            "metrics": [
                {"name": "Temperature", "offset": 3, "type": "int16", "scale": 0.01},
                {"name": "Humidity", "offset": 5, "type": "uint16", "scale": 0.01},
                {"name": "CO2", "offset": 7, "type": "uint16"},
            ],
        });
        spec["time_pointer"] = json!(time_pointer);
        self.put("streams/climate", &spec);
        json!({
            "devices": {"f2-02005e1000a1": 1, "f2-02005e1000a1/J1/sensor-1": 5},
            "datapoints": {"Temperature": 1, "Humidity": 2, "CO2": 3},
        })
    }
}

/// Connects an MQTT client.
pub(crate) fn client(server: SocketAddr, id: &str) -> Session {
    let mut session = Session::new(id);
    assert_eq!(session.try_open(server), Some(0));
    session
}

/// Publishes with QoS 1, which must be acknowledged without an error.
#[track_caller]
pub(crate) fn publish(client: &mut Session, topic: &str, payload: &Value) {
    let code = client.publish(topic, &payload.to_string());
    assert!(code < 0x80, "{topic}: {code:#x}");
}

pub(crate) fn telemetry(device: &str) -> String {
    format!("umbel/devices/{device}/telemetry")
}

/// Reads a PEM file from the `ca` subdirectory of `folder`.
pub(crate) fn pem(folder: &Path, file: &str) -> String {
    fs::read_to_string(folder.join("ca").join(file)).unwrap()
}
