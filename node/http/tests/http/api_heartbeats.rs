use serde_json::json;
use umbel_actors::Refused;

use crate::support::{Api, JSON};

const LAMP: &str = "/api/v1/devices/lamp/heartbeat";

#[tokio::test]
async fn heartbeat_is_acknowledged_and_its_payload_is_shown() {
    let api = Api::new().await;
    api.node.add_device("lamp", "{}").await;
    let before = api.get("/api/v1/devices/lamp").await.json();
    assert_eq!(before["state"], "never");
    assert!(before.get("heartbeat").is_none());

    let payload = r#"{"status":"operational","metrics":{"cpu_percent":45.20,"big":1e400}}"#;
    let response = api.send("POST", LAMP, &[JSON], payload).await;
    assert_eq!(response.status, 200, "{response:?}");
    assert_eq!(
        response.json(),
        json!({
            "ack": true,
            "server_time": "2026-11-20T17:14:33.042Z",
            "config_version": null,
            "config_update_available": false,
        })
    );
    let response = api.get("/api/v1/devices/lamp").await;
    let text = std::str::from_utf8(&response.body).expect("text");
    assert!(text.contains(r#""state":"online""#), "{text}");
    assert!(text.contains("1e400") || text.contains("1e+400"), "{text}");
    let list = api.get("/api/v1/devices").await.json();
    assert!(list["items"][0].get("heartbeat").is_none());

    assert_eq!(api.send("POST", LAMP, &[JSON], "{}").await.status, 200);
    let log = api.get("/api/v1/audit").await.json();
    assert_eq!(
        log["items"],
        json!([]),
        "auditing heartbeats would cost one commit each"
    );
}

#[tokio::test]
async fn local_caller_may_act_as_any_device() {
    let api = Api::new().await;
    assert_eq!(api.send("POST", LAMP, &[JSON], "{}").await.status, 200);
    let device = api.get("/api/v1/devices/lamp").await.json();
    assert_eq!(
        (&device["state"], &device["listed"]),
        (&json!("online"), &json!(false))
    );
}

#[tokio::test]
async fn a_heartbeat_with_too_many_values_counts_and_reports_the_loss() {
    let api = Api::new().await;
    api.node.add_device("lamp", "{}").await;
    let metrics: serde_json::Map<_, _> = (0..65).map(|n| (format!("m{n:02}"), n.into())).collect();
    let payload = json!({ "metrics": metrics }).to_string();
    let response = api.send("POST", LAMP, &[JSON], &payload).await.json();
    assert_eq!(
        response["not_kept"],
        "1 of 65 values were dropped to fit 64 values and 2048 bytes"
    );
    let device = api.get("/api/v1/devices/lamp").await.json();
    assert_eq!(device["state"], "online");
}

#[tokio::test]
async fn heartbeat_body_must_be_a_json_object() {
    let api = Api::new().await;
    api.node.add_device("lamp", "{}").await;
    for (kind, body, status) in [(JSON, "[]", 400), (("accept", "*/*"), "{}", 415)] {
        let refused = api.send("POST", LAMP, &[kind], body).await;
        assert_eq!(refused.status, status);
    }
    let device = api.get("/api/v1/devices/lamp").await.json();
    assert_eq!(device["state"], "never");
}

#[tokio::test(start_paused = true)]
async fn unavailable_shard_owner_gives_retry_after() {
    let api = Api::new().await;
    for error in [Refused::Unavailable, Refused::NotOwner, Refused::Overloaded] {
        api.node.fail_owners(error);
        let refused = api.send("POST", LAMP, &[JSON], "{}").await;
        assert_eq!(refused.status, 503);
        assert_eq!(refused.header("retry-after"), "1");
    }
}
