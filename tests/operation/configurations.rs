//! Device configurations end to end, with standard command-line tools.

use serde_json::{Value, json};
use umbel_tests::ConfiguredNode;

use super::enrolment::{create_bootstrap_ca, shell, shell_ok, start_tls_node};

pub(super) const CONFIGURATIONS: &str = r"
kind: configuration
name: defaults
spec:
  versions:
    v1.0: {reporting: {heartbeat_interval_seconds: 30}}
---
kind: configuration
name: recognition
spec:
  type: jetson_nano
  schema:
    properties:
      recognition:
        properties: {confidence_threshold: {type: number, minimum: 0, maximum: 1}}
  versions:
    v2.2: {recognition: {confidence_threshold: 0.8}}
";

/// Sends a request with a client certificate. Returns the status and body.
pub(super) fn request_with_certificate(
    node: &ConfiguredNode,
    file_stem: &str,
    path: &str,
    curl_args: &str,
) -> (u16, Value) {
    let out = shell_ok(
        node,
        &format!(
            "curl -sS --cacert ca/ca.pem --cert {file_stem}.pem --key {file_stem}.key -w '\\n%{{http_code}}' {curl_args} \"$API{path}\""
        ),
    );
    let (body, status) = out.rsplit_once('\n').unwrap();
    let body = serde_json::from_str(body).unwrap_or_default();
    (status.trim().parse().unwrap(), body)
}

pub(super) fn apply(node: &ConfiguredNode, text: &str) -> String {
    std::fs::write(node.folder().join("fleet.yaml"), text).unwrap();
    shell_ok(node, "umbel ctl apply -f fleet.yaml")
}

#[test]
#[ignore = "system: needs curl and OpenSSL"]
fn a_device_registers_polls_and_gets_configuration_changes() {
    let node = start_tls_node();
    create_bootstrap_ca(&node);
    apply(&node, CONFIGURATIONS);

    let request = json!({"device_id": "edge-1", "device_type": "jetson_nano"});
    let body = format!("-H 'Content-Type: application/json' -d '{request}'");
    let (status, response) =
        request_with_certificate(&node, "factory/batch-7", "/api/v1/devices/register", &body);
    assert_eq!(status, 201, "{response}");

    let config = &response["config"];
    assert_eq!(config["recognition"]["confidence_threshold"], 0.8);
    assert_eq!(config["reporting"]["heartbeat_interval_seconds"], 30);
    assert_eq!(config["config_version"], "v2.2");
    let address = response["broker_endpoints"]["config"].as_str().unwrap();
    assert!(
        address.ends_with("/api/v1/devices/edge-1/config"),
        "{address}"
    );

    let certificate = response["certificate"]["device_cert"].as_str().unwrap();
    shell_ok(
        &node,
        &format!(
            "printf %s {certificate} | openssl base64 -d -A > edge-1.pem; cp factory/batch-7.key edge-1.key"
        ),
    );

    let path = "/api/v1/devices/edge-1/config";
    let poll = |version: &str| {
        request_with_certificate(&node, "edge-1", &format!("{path}?version={version}"), "")
    };
    assert_eq!(poll("v2.2").0, 304);
    let device = node.http("GET", "/api/v1/devices/edge-1", &[], b"").json();
    assert_eq!(device["config_version"], 2_000_002);
    let (status, _) =
        request_with_certificate(&node, "edge-1", "/api/v1/devices/edge-2/config", "");
    assert_eq!(status, 403, "another device's configuration");

    let next = CONFIGURATIONS.trim_end().to_owned()
        + "\n    v2.10: {recognition: {confidence_threshold: 0.9}}\n";
    apply(&node, &next);
    let (status, newer) = poll("v2.2");
    assert_eq!((status, &newer["config_version"]), (200, &json!("v2.10")));
    assert_eq!(poll("v2.10").0, 304);

    let device_config = shell_ok(&node, "umbel ctl config edge-1");
    assert!(
        device_config.contains("recognition v2.10"),
        "{device_config}"
    );
    let diff = shell_ok(&node, "umbel ctl config diff recognition v2.2 v2.10");
    assert!(diff.contains("-  confidence_threshold: 0.8"), "{diff}");

    shell_ok(&node, "umbel ctl config activate recognition v2.2");
    let (status, older) = poll("v2.10");
    assert_eq!((status, &older["config_version"]), (200, &json!("v2.2")));
    let summary = shell_ok(&node, "umbel ctl config");
    assert!(summary.contains("pending"), "{summary}");

    for (invalid, cause) in [
        (next.replace("0.8", "0.7"), "a version cannot be changed"),
        (next.replace("0.9", "9"), "at most 1"),
        (
            next.replace("0.9", &format!("0.9, text: {}", "x".repeat(5_000))),
            "half of `shadow.max_document_size`",
        ),
    ] {
        // Use a new version, so that a conflict with the existing one cannot cause the error.
        let invalid = invalid.replace("v2.10", "v2.11");
        std::fs::write(node.folder().join("wrong.yaml"), invalid).unwrap();
        let refused = shell(&node, "umbel ctl apply -f wrong.yaml");
        assert_ne!(refused.code, Some(0));
        assert!(refused.error.contains(cause), "{refused:?}");
    }
}
