//! Tests of the device group and device type endpoints.

use serde_json::{Value, json};

use crate::support::{Api, JSON, MERGE};

async fn define(api: &Api, path: &str, spec: Value) {
    let body = json!({ "spec": spec }).to_string();
    let response = api
        .send("PUT", &format!("/api/v1/{path}"), &[JSON], &body)
        .await;
    assert_eq!(response.status, 201, "{response:?}");
}

async fn search_devices(api: &Api, query: &str) -> Vec<String> {
    let page = api.get(&format!("/api/v1/devices?q={query}")).await.json();
    let items = page["items"].as_array().expect("a page").iter();
    let names = items.map(|device| device["id"].as_str().expect("an id").to_owned());
    names.collect()
}

#[tokio::test]
async fn devices_are_found_by_static_and_dynamic_groups() {
    let api = Api::new().await;
    api.node
        .add_device("cam", r#"{"type":"camera","groups":["hall"]}"#)
        .await;
    api.node.add_device("lamp", r#"{"type":"lamp"}"#).await;
    define(&api, "groups/cameras", json!({"query": "type:camera"})).await;
    assert_eq!(search_devices(&api, "group:hall").await, ["cam"]);
    assert_eq!(search_devices(&api, "group:cameras").await, ["cam"]);
    assert_eq!(search_devices(&api, "NOT%20group:cam*").await, ["lamp"]);
    define(&api, "groups/odd", json!({"query": "thingId:1.2"})).await;
    let response = api.get("/api/v1/devices?q=group:odd").await;
    let body = response.assert_problem(400, "invalid-request");
    let detail = body["errors"][0]["detail"].as_str().expect("a text");
    assert!(detail.contains("`thingId`"), "{detail}");
}

#[tokio::test]
async fn groups_of_a_device_are_shown_and_replaced_as_a_whole() {
    let api = Api::new().await;
    let path = "/api/v1/devices/a";
    let body = r#"{"groups":["b","a"],"tags":{"k":"v"}}"#;
    let created = api.send("PUT", path, &[JSON], body).await.json();
    assert_eq!(created["groups"], json!(["a", "b"]));
    assert_eq!(created["tags"], json!({"k": "v"}));
    let merge = |body: &'static str| api.send("PATCH", path, &[MERGE], body);
    assert_eq!(
        merge(r#"{"site":"x"}"#).await.json()["groups"],
        json!(["a", "b"])
    );
    assert_eq!(
        merge(r#"{"groups":["c"]}"#).await.json()["groups"],
        json!(["c"])
    );
    let refused = merge(r#"{"groups":["not a name"]}"#).await;
    let body = refused.assert_problem(400, "invalid-request");
    assert_eq!(body["errors"][0]["pointer"], "#/groups");
    let replaced = api.send("PUT", path, &[JSON], r#"{"site":"y"}"#).await;
    assert_eq!(replaced.json()["groups"], json!([]));
}

#[tokio::test]
async fn dynamic_groups_and_deprecated_types_cannot_be_assigned() {
    let api = Api::new().await;
    define(&api, "groups/cameras", json!({"query": "type:camera"})).await;
    define(&api, "types/old", json!({"deprecated": true})).await;
    api.node.add_device("had-it", r#"{"type":"old"}"#).await;
    for (body, pointer) in [
        (r#"{"groups":["cameras"]}"#, "#/groups"),
        (r#"{"type":"old"}"#, "#/type"),
    ] {
        api.node
            .add_device(pointer.trim_start_matches("#/"), "{}")
            .await;
        let path = format!("/api/v1/devices/{}", pointer.trim_start_matches("#/"));
        for (method, content_type) in [("PUT", JSON), ("PATCH", MERGE)] {
            let response = api.send(method, &path, &[content_type], body).await;
            let problem = response.assert_problem(400, "invalid-request");
            assert_eq!(problem["errors"][0]["pointer"], pointer, "{method}");
        }
    }
    let body = r#"{"type":"old","site":"x"}"#;
    let same_type = api.send("PUT", "/api/v1/devices/had-it", &[JSON], body);
    assert_eq!(same_type.await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn a_lagging_node_publishes_no_outdated_group_event() {
    let api = Api::new().await;
    api.put_spec("settings/events", json!({"thing_group": true}))
        .await;
    api.put_spec("groups/doors", json!({"description": "old"}))
        .await;
    let mut watcher = api
        .node
        .subscribe("watcher", &["$aws/events/thingGroup/#"])
        .await;

    let body = r#"{"spec":{"description":"lagging"}}"#;
    let update = api.send("PUT", "/api/v1/groups/doors", &[JSON], body);
    api.node.meta_replica.lag_during(update).await;
    api.put_spec("groups/doors", json!({"description": "new"}))
        .await;

    let event: Value = serde_json::from_slice(&watcher.message().await.payload).unwrap();
    assert_eq!(event["description"], "new");
}
