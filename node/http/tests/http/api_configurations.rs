use serde_json::{Value, json};

use crate::support::{Api, JSON, MERGE};

const CONFIG: &str = "/api/v1/devices/d/config";

/// Defines a configuration for cameras.
async fn define(api: &Api, versions: Value) {
    let body = json!({"spec": {"type": "camera", "versions": versions}}).to_string();
    let path = "/api/v1/configurations/cameras";
    let response = api.send("PUT", path, &[JSON], &body).await;
    assert!(response.status < 300, "{response:?}");
}

/// Polls as a device that runs version `version`. Returns `None` on 304.
async fn poll_config(api: &Api, version: &str) -> Option<Value> {
    let response = api.get(&format!("{CONFIG}?version={version}")).await;
    assert!([200, 304].contains(&response.status), "{response:?}");
    (response.status == 200).then(|| response.json())
}

#[tokio::test]
async fn polling_returns_each_new_version_once() {
    let api = Api::new().await;
    api.node.add_device("d", r#"{"type":"camera"}"#).await;
    api.get(CONFIG).await.assert_problem(404, "not-found");
    define(&api, json!({"v2.9": {"a": {"b": 1}}})).await;
    let first = api.get(CONFIG).await.json();
    assert_eq!(first["config_version"], "v2.9");
    assert_eq!(first["a"], json!({"b": 1}));
    assert_eq!(first["updated_at"], "2026-11-20T17:14:33Z");
    assert_eq!(poll_config(&api, "v2.9").await, None);
    define(&api, json!({"v2.9": {"a": {"b": 1}}, "v2.10": {"c": 2}})).await;
    let next = poll_config(&api, "v2.9").await.expect("a new version");
    assert_eq!(
        (&next["config_version"], &next["a"]),
        (&json!("v2.10"), &Value::Null)
    );
    assert_eq!(poll_config(&api, "v2.10").await, None);
    let rollback = r#"{"spec":{"active":"v2.9"}}"#;
    let path = "/api/v1/configurations/cameras";
    assert_eq!(
        api.send("PATCH", path, &[MERGE], rollback).await.status,
        200
    );
    let rollback = poll_config(&api, "v2.10").await.expect("a rollback");
    assert_eq!(rollback["config_version"], "v2.9");
    let shadow = api.get("/api/v1/devices/d/shadows/config").await.json();
    assert_eq!(
        shadow["reported"],
        json!({"version": "v2.10"}),
        "the polled version is reported"
    );
    assert_eq!(shadow["desired"], json!({"version": "v2.9", "a": {"b": 1}}));
}

#[tokio::test]
async fn suffixed_version_round_trips() {
    let api = Api::new().await;
    api.node.add_device("d", r#"{"type":"camera"}"#).await;
    define(&api, json!({"v1.0": {"a": 1}})).await;
    assert_eq!(poll_config(&api, "v1.0").await, None);
    let device_patch = r#"{"attributes":{"config-patch":"{\"a\":3}"}}"#;
    api.send("PATCH", "/api/v1/devices/d", &[MERGE], device_patch)
        .await;
    let next = poll_config(&api, "v1.0").await.expect("changed content");
    let label = next["config_version"].as_str().expect("a label");
    assert!(label.starts_with("v1.0+"), "{label}");
    assert_eq!(poll_config(&api, label).await, None);
}

#[tokio::test]
async fn field_origins_are_returned_on_request() {
    let api = Api::new().await;
    let attributes = r#"{"type":"camera","attributes":{"config-patch":"{\"b\":3}"}}"#;
    api.node.add_device("d", attributes).await;
    define(&api, json!({"v1.0": {"a": 1, "b": 2}})).await;

    let body = api.get(&format!("{CONFIG}?origin=true")).await.json();
    assert_eq!(
        body["origin"],
        json!({"/a": "cameras v1.0", "/b": "device"})
    );
    assert_eq!((&body["b"], &body["reported"]), (&json!(3), &json!({})));
    let invalid = api.get(&format!("{CONFIG}?revision=v1.0")).await;
    invalid.assert_problem(400, "invalid-request");
}

#[tokio::test]
async fn externally_written_shadow_is_returned_unchanged() {
    let api = Api::new().await;
    api.node.add_device("d", r#"{"type":"camera"}"#).await;
    let theirs = r#"{"desired":{"interval":5}}"#;
    let path = "/api/v1/devices/d/shadows/config";
    api.send("PATCH", path, &[MERGE], theirs).await;
    define(&api, json!({"v1.0": {"a": 1}})).await;
    assert_eq!(api.get(CONFIG).await.json(), json!({"interval": 5}));
    let shadow = api.get(path).await.json();
    assert_eq!(
        (&shadow["version"], &shadow["reported"]),
        (&json!(1), &json!({}))
    );
}
