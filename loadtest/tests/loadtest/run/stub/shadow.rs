//! Just enough of a shadow service: every update is accepted, and a desired value is a delta.

use rumqttc::mqttbytes::{QoS, v4::Publish};
use serde_json::Value;

/// Returns the responses to a shadow update.
pub(super) fn answers(publish: &Publish) -> Vec<Publish> {
    if !publish.topic.ends_with("/shadow/update") {
        return Vec::new();
    }
    let request: Value = serde_json::from_slice(&publish.payload).unwrap();
    let build_response = |kind: &str, state: &Value| {
        let topic = format!("{}/{kind}", publish.topic);
        let body = serde_json::json!({ "state": state, "clientToken": request["clientToken"] });
        Publish::new(topic, QoS::AtLeastOnce, body.to_string())
    };
    let mut responses = vec![build_response("accepted", &request["state"])];
    if !request["state"]["desired"].is_null() {
        responses.push(build_response("delta", &request["state"]["desired"]));
    }
    responses
}
