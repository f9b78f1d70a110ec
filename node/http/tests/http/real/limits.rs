//! Tests that rejected requests report a specific problem type.

use serde_json::json;
use tokio::time::timeout;
use umbel_storage::ledger::ProposeError;

use super::{Fixture, TIMEOUT};
use crate::support::{MERGE, call};

#[tokio::test]
async fn full_disk_rejects_writes_and_allows_reads() {
    let world = Fixture::new().await;
    let uri = "/api/v1/devices/camera-1/shadows/$classic";
    world
        .send("PATCH", uri, &[MERGE], r#"{"desired":{"a":1}}"#)
        .await;
    world
        .node
        .ledger
        .inject_error(Some(ProposeError::StorageFull));
    let refused = world
        .send("PATCH", uri, &[MERGE], r#"{"desired":{"a":2}}"#)
        .await;
    refused.assert_problem(503, "storage-full");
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
    world.node.ledger.inject_error(None);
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
    let world = Fixture::new().await;
    let uri = "/api/v1/devices/camera-1/shadows/$classic";
    world.node.ledger.hold();
    let requests = futures_util::future::join_all((0..102).map(async |_| {
        let response = world
            .send("PATCH", uri, &[MERGE], r#"{"desired":{"a":1}}"#)
            .await;
        if response.status == 429 {
            assert_eq!(response.header("retry-after"), "1");
            world.node.ledger.release();
        }
        response.status
    }));
    let release_audit_entries = async {
        while world.node.ledger.held_proposal_count() < 102 {
            tokio::task::yield_now().await;
        }
        for _ in 0..102 {
            world.node.ledger.release_one();
        }
    };
    let joined = futures_util::future::join(requests, release_audit_entries);
    let (statuses, ()) = timeout(TIMEOUT, joined).await.expect("in time");
    assert_eq!(
        statuses.iter().filter(|status| **status == 200).count(),
        100,
        "{statuses:?}"
    );
    assert_eq!(statuses.iter().filter(|status| **status == 429).count(), 2);
}

#[tokio::test]
async fn stopped_fleet_is_503() {
    let world = Fixture::new().await;
    world.node.stop_fleet().await;
    let uri = "/api/v1/devices/camera-1/shadows/$classic";
    let refused = world
        .send("PATCH", uri, &[MERGE], r#"{"desired":{"a":1}}"#)
        .await;
    assert_eq!(refused.status, 503);
    assert!(!refused.header("retry-after").is_empty());
}
