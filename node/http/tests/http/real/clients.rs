//! Tests of connection state in both APIs and in the event stream.

use axum::body::Body;
use futures_util::StreamExt;
use serde_json::json;
use tokio::time::timeout;

use super::{Fixture, TIMEOUT};
use crate::support::{MERGE, call, call_streaming};

#[tokio::test]
async fn a_device_that_connects_is_online_with_its_session() {
    let world = Fixture::new().await;
    world
        .get("/api/v1/devices/camera-1")
        .await
        .assert_problem(404, "not-found");
    let _session = world.node.connect("camera-1").await;
    let device = world.get("/api/v1/devices/camera-1").await.json();
    assert_eq!(device["state"], "online");
    assert_eq!(device["reason"], "CONNECTED");
    assert_eq!(device["listed"], false);
    assert_eq!(device["session"]["protocol"], "5.0");
    assert_eq!(device["session"]["principal"], "certificate-7");
    assert_eq!(device["session"]["ip"], "192.0.2.7");
    assert_eq!(device["session"]["listener"], "mqtts");
    assert_eq!(device["session"]["keep_alive_seconds"], 60);
    let listed = world.get("/api/v1/devices?state=online").await.json();
    assert_eq!(listed["items"][0]["id"], "camera-1");
    assert_eq!(
        world.get("/api/v1/devices?state=offline").await.json()["items"],
        json!([])
    );
}

#[tokio::test]
async fn a_client_is_shown_connected_and_then_gone() {
    let world = Fixture::new().await;
    let session = world.node.connect("camera-1").await;
    let client = world.get("/api/v1/clients/camera-1").await.json();
    assert_eq!(
        (&client["kind"], &client["connected"]),
        (&json!("device"), &json!(true))
    );
    assert_eq!(client["port"], 4711);
    let listed = world.get("/api/v1/clients").await.json();
    assert_eq!(listed["items"][0]["id"], "camera-1");
    let connection = call(&world.aws, "GET", "/connections/camera-1", &[], "")
        .await
        .json();
    assert_eq!(
        (&connection["connected"], &connection["thingName"]),
        (&json!(true), &json!("camera-1"))
    );
    session.lose_connection().await;
    let disconnected = world.eventually("/api/v1/clients/camera-1", |client| {
        client["connected"] == false
    });
    let disconnected = disconnected.await;
    assert_eq!(disconnected["disconnect_reason"], "CONNECTION_LOST");
    assert!(disconnected["disconnected_at"].is_string());
    assert_eq!(
        world.get("/api/v1/devices/camera-1").await.json()["state"],
        "offline"
    );
}

#[tokio::test]
async fn disconnect_succeeds_only_for_a_known_client() {
    let world = Fixture::new().await;
    let _session = world.node.connect("camera-1").await;
    assert_eq!(
        world
            .send("DELETE", "/api/v1/clients/camera-1", &[], "")
            .await
            .status,
        204
    );
    let unknown = world
        .send("DELETE", "/api/v1/clients/nobody", &[], "")
        .await;
    unknown.assert_problem(404, "not-found");
}

#[tokio::test]
async fn presence_and_shadow_changes_reach_the_stream() {
    let world = Fixture::new().await;
    let response = call_streaming(&world.api, "GET", "/api/v1/events", &[], Body::empty()).await;
    let mut body = response.into_body().into_data_stream();
    let _session = world.node.connect("camera-1").await;
    let uri = "/api/v1/devices/camera-1/shadows/config";
    world
        .send("PATCH", uri, &[MERGE], r#"{"desired":{"a":1}}"#)
        .await;
    let mut text = String::new();
    while !text.contains("event: shadow") {
        let next = timeout(TIMEOUT, body.next()).await.expect("in time");
        let chunk = next.expect("the stream is open").expect("a chunk");
        text.push_str(std::str::from_utf8(&chunk).expect("UTF-8"));
    }
    assert!(
        text.contains("event: presence") && text.contains(r#""state":"online""#),
        "{text}"
    );
    assert!(text.contains(r#""shadow":"config","version":1"#), "{text}");
}
