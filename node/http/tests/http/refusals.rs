//! Tests of the mapping from `Refused` to HTTP responses.

use serde_json::json;
use umbel_actors::{Refused, rpc::FleetResponse};

use crate::{node::device, support::Api};

/// Each `Refused` variant with its status, problem type, presence of `Retry-After`, and detail.
const REFUSED: [(Refused, u16, &str, bool, Option<&str>); 11] = [
    (
        Refused::Overloaded,
        503,
        "overloaded",
        true,
        Some("a shard that this request needs is overloaded"),
    ),
    (
        Refused::TooManyInFlight,
        429,
        "too-many-requests",
        true,
        Some("too many requests in flight for this device"),
    ),
    (
        Refused::NotOwner,
        503,
        "not-owner",
        true,
        Some("a shard that this request needs is changing its owner"),
    ),
    (
        Refused::Unavailable,
        503,
        "no-quorum",
        true,
        Some(
            "a shard that this request needs has no reachable owner: ownership is moving, or quorum is lost. Retry, or run `umbel ctl status`",
        ),
    ),
    (
        Refused::StorageFull,
        503,
        "storage-full",
        true,
        Some(
            "the disk is full on the shard owner or on most replicas; writes \
             are rejected until space is available",
        ),
    ),
    (
        Refused::Quarantined,
        503,
        "quarantined",
        true,
        Some("the device is quarantined"),
    ),
    (
        Refused::Stopping,
        503,
        "stopping",
        true,
        Some("the node is stopping"),
    ),
    (
        Refused::Unknown,
        504,
        "outcome-unknown",
        true,
        Some("the request may or may not have been applied: a node left, failed or timed out"),
    ),
    (
        Refused::NotListed,
        403,
        "forbidden",
        false,
        Some("the device is not on the list of admitted devices"),
    ),
    (
        Refused::TooLarge,
        413,
        "too-large",
        false,
        Some("the data to store exceeds its size limit"),
    ),
    (Refused::Unreadable, 500, "internal", false, None),
];

#[tokio::test]
async fn refused_maps_to_http_problems() {
    let api = Api::new().await;

    for (refused, status, slug, has_retry_after, detail) in REFUSED {
        api.node.fail_owners(refused);
        let response = api.get("/api/v1/devices").await;
        assert_eq!(
            response.assert_problem(status, slug)["detail"],
            json!(detail),
            "{slug}"
        );
        assert_eq!(
            !response.header("retry-after").is_empty(),
            has_retry_after,
            "{slug}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn device_lists_the_fields_whose_lookup_failed() {
    let api = Api::new().await;
    api.node.add_device("door", "{}").await;
    let complete = api.get("/api/v1/devices/door").await.json();
    assert_eq!(complete.get("unavailable"), None);

    // The owner returns the record, and rejects the lookups that follow.
    let record = api.node.services.devices.get(&device("door")).await;
    let record = FleetResponse::Client(record.unwrap().map(Box::new));
    api.node.fail_owners(Refused::Overloaded);
    *api.node.cluster.next_response.lock() = Some(record);

    let partial = api.get("/api/v1/devices/door").await.json();
    assert_eq!(partial["id"], "door", "{partial}");
    assert_eq!(partial["unavailable"], json!(["heartbeat", "metrics"]));
}
