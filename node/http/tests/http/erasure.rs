//! Completion of an interrupted erasure.

use std::time::Duration;

use serde_json::json;
use tokio::time::{sleep, timeout};
use umbel_core::ids::DeviceId;

use crate::support::{Api, MERGE};

#[tokio::test]
async fn the_task_clears_a_device_whose_request_ended_after_the_log_entry() {
    const SHADOW: &str = "/api/v1/devices/oven/shadows/s";
    let api = Api::new().await;
    api.node.add_device("oven", "{}").await;
    api.send("PATCH", SHADOW, &[MERGE], r#"{"desired":{"a":1}}"#)
        .await;
    let versions = format!("{SHADOW}/versions");
    assert_eq!(api.get(&versions).await.json()["items"][0]["version"], 1);

    let services = &api.node.services;
    let oven = DeviceId::parse("oven").unwrap();
    services
        .fleet
        .record_erasure(&oven, services.clock.shared())
        .await
        .unwrap();
    let _task = services.history.erasures.start();

    let cleared = async {
        while api.get(&versions).await.json()["items"] != json!([]) {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_mins(1), cleared).await.unwrap();
}
