//! Tests of stored data: registrations, shadows and retained messages.

use serde_json::json;

use super::Fixture;
use crate::support::{JSON, MERGE, call};

#[tokio::test]
async fn a_registration_is_written_under_its_revision() {
    let world = Fixture::new().await;
    let create_only = [JSON, ("if-none-match", "*")];
    let body = r#"{"type":"camera","tags":{"model":"x2"},"attributes":{"serial":"7"}}"#;
    let created = world
        .send("PUT", "/api/v1/devices/new", &create_only, body)
        .await;
    assert_eq!(created.status, 201, "{created:?}");
    assert_eq!(created.json()["state"], "never");
    assert_eq!(created.json()["listed"], true);
    let duplicate = world
        .send("PUT", "/api/v1/devices/new", &create_only, body)
        .await;
    duplicate.assert_problem(412, "precondition-failed");
    let etag = created.header("etag").to_owned();
    let conditional = [MERGE, ("if-match", etag.as_str())];
    let changed = world
        .send(
            "PATCH",
            "/api/v1/devices/new",
            &conditional,
            r#"{"site":"roof"}"#,
        )
        .await;
    assert_eq!(changed.status, 200, "{changed:?}");
    let stale = world
        .send(
            "PATCH",
            "/api/v1/devices/new",
            &conditional,
            r#"{"site":"x"}"#,
        )
        .await;
    stale.assert_problem(412, "precondition-failed");
    let replaced = world
        .send(
            "PUT",
            "/api/v1/devices/new",
            &[JSON],
            r#"{"region":"eu-1"}"#,
        )
        .await;
    let device = replaced.json();
    assert_eq!(
        (&device["region"], &device["site"]),
        (&json!("eu-1"), &json!(null))
    );
    assert_eq!(
        (&device["tags"], &device["attributes"]),
        (&json!({}), &json!({}))
    );
    let bad = world
        .send("PATCH", "/api/v1/devices/new", &[MERGE], r#"{"typo":1}"#)
        .await;
    bad.assert_problem(400, "invalid-request");
    assert_eq!(
        world
            .send("DELETE", "/api/v1/devices/new", &[], "")
            .await
            .status,
        204
    );
    world
        .get("/api/v1/devices/new")
        .await
        .assert_problem(404, "not-found");
}

#[tokio::test]
async fn both_apis_see_the_same_shadow() {
    let world = Fixture::new().await;
    let uri = "/api/v1/devices/camera-1/shadows/$classic";
    let body = r#"{"desired":{"a":1}}"#;
    assert_eq!(world.send("PATCH", uri, &[MERGE], body).await.status, 200);
    let seen = call(&world.aws, "GET", "/things/camera-1/shadow", &[], "").await;
    assert_eq!(seen.json()["state"]["desired"], json!({"a": 1}));
    let update = r#"{"state":{"reported":{"a":1}}}"#;
    call(&world.aws, "POST", "/things/camera-1/shadow", &[], update).await;
    let shadow = world.get(uri).await;
    assert_eq!(shadow.header("etag"), "\"2\"");
    assert_eq!(shadow.json()["delta"], json!({}));
    let listed = world.get("/api/v1/devices/camera-1/shadows").await;
    assert_eq!(listed.json()["items"], json!(["$classic"]));
}

#[tokio::test]
async fn a_publish_to_a_shadow_topic_is_a_shadow_request() {
    let world = Fixture::new().await;
    let topic = "/topics/$aws/things/camera-1/shadow/update?qos=1";
    let body = r#"{"state":{"desired":{"a":1}}}"#;
    assert_eq!(call(&world.aws, "POST", topic, &[], body).await.status, 200);
    let shadow = world.get("/api/v1/devices/camera-1/shadows/$classic").await;
    assert_eq!(shadow.json()["desired"], json!({"a": 1}));
}

#[tokio::test]
async fn a_retained_message_is_kept_listed_and_deleted() {
    let world = Fixture::new().await;
    let publish = "/topics/a/b?qos=1&retain=true";
    assert_eq!(
        call(&world.aws, "POST", publish, &[], "hello").await.status,
        200
    );
    let message = call(&world.aws, "GET", "/retainedMessage/a%2Fb", &[], "")
        .await
        .json();
    assert_eq!(
        (&message["payload"], &message["qos"]),
        (&json!("aGVsbG8="), &json!(1))
    );
    let list = call(&world.aws, "GET", "/retainedMessage", &[], "")
        .await
        .json();
    assert_eq!(list["retainedTopics"][0]["topic"], "a/b");
    call(&world.aws, "POST", publish, &[], "").await;
    assert_eq!(
        call(&world.aws, "GET", "/retainedMessage/a%2Fb", &[], "")
            .await
            .status,
        404
    );
}
