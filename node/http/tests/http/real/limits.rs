//! What is refused, and that it is refused by name.

use serde_json::json;
use tokio::time::timeout;
use umbel_storage::ledger::Refusal;

use super::{TIMEOUT, World};
use crate::support::{MERGE, call};

#[tokio::test]
async fn a_full_disk_refuses_writes_by_name_and_reads_go_on() {
    let world = World::new().await;
    let uri = "/api/v1/devices/camera-1/shadows/$classic";
    world
        .send("PATCH", uri, &[MERGE], r#"{"desired":{"a":1}}"#)
        .await;
    world.node.ledger.refuse(Some(Refusal::StorageFull));
    let refused = world
        .send("PATCH", uri, &[MERGE], r#"{"desired":{"a":2}}"#)
        .await;
    refused.is_problem(503, "storage-full");
    let refused = call(
        &world.aws,
        "POST",
        "/things/camera-1/shadow",
        &[],
        r#"{"state":{}}"#,
    )
    .await;
    assert_eq!(
        refused.header("x-amzn-errortype"),
        "ServiceUnavailableException"
    );
    assert_eq!(world.get(uri).await.json()["desired"], json!({"a": 1}));
    world.node.ledger.refuse(None);
    assert_eq!(
        world
            .send("PATCH", uri, &[MERGE], r#"{"desired":{"a":2}}"#)
            .await
            .status,
        200
    );
}

#[tokio::test]
async fn too_many_requests_of_one_device_are_429() {
    let world = World::new().await;
    let uri = "/api/v1/devices/camera-1/shadows/$classic";
    world.node.ledger.hold();
    let many = futures_util::future::join_all((0..102).map(async |_| {
        let answer = world
            .send("PATCH", uri, &[MERGE], r#"{"desired":{"a":1}}"#)
            .await;
        if answer.status == 429 {
            assert_eq!(answer.header("retry-after"), "1");
            world.node.ledger.release();
        }
        answer.status
    }));
    let answers = timeout(TIMEOUT, many).await.expect("in time");
    assert_eq!(
        answers.iter().filter(|status| **status == 200).count(),
        100,
        "{answers:?}"
    );
    assert_eq!(answers.iter().filter(|status| **status == 429).count(), 2);
}

#[tokio::test]
async fn a_stopped_fleet_refuses_by_name() {
    let world = World::new().await;
    world.node.stop_fleet().await;
    let uri = "/api/v1/devices/camera-1/shadows/$classic";
    let refused = world
        .send("PATCH", uri, &[MERGE], r#"{"desired":{"a":1}}"#)
        .await;
    assert_eq!(refused.status, 503);
    assert!(!refused.header("retry-after").is_empty());
}
