//! Tests of writing and reading the audit log.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;
use umbel_core::audit::{AuditCredential, AuditId, Entry};
use umbel_storage::ProposeError;

use crate::{
    node::NOW,
    support::{Api, JSON, MERGE},
};

/// Returns the main fields of an entry as an array.
fn entry_summary(entry: &Value) -> Value {
    let members = ["by", "verb", "kind", "name", "status", "before", "after"];
    members
        .map(|name| entry[name].clone())
        .into_iter()
        .collect()
}

async fn log(api: &Api, query: &str) -> Vec<Value> {
    let page = api.get(&format!("/api/v1/audit{query}")).await.json();
    page["items"].as_array().expect("a list").clone()
}

async fn latest(api: &Api) -> Value {
    log(api, "?limit=1")
        .await
        .first()
        .map_or_default(entry_summary)
}

#[tokio::test]
async fn device_change_is_audited_with_before_and_after() {
    let api = Api::new().await;
    let lamp = "/api/v1/devices/lamp";
    let body = r#"{"site":"hq","tags":{"floor":"1"}}"#;
    assert_eq!(api.send("PUT", lamp, &[JSON], body).await.status, 201);
    let after = json!({"site": "hq", "tags": {"floor": "1"}});
    assert_eq!(
        latest(&api).await,
        json!(["local", "create", "device", "lamp", 201, null, after])
    );
    let patch = r#"{"site":"lab","tags":{"floor":"1","room":"5"},"type":null}"#;
    let response = api.send("PATCH", lamp, &[MERGE], patch).await;
    assert_eq!(response.status, 200);
    let entry = log(&api, "?limit=1").await.remove(0);
    let (before, after) = (
        json!({"site": "hq"}),
        json!({"site": "lab", "tags": {"room": "5"}}),
    );
    assert_eq!(
        entry_summary(&entry),
        json!(["local", "change", "device", "lamp", 200, before, after])
    );
    assert_eq!(entry["request_id"], response.header("x-request-id"));
    assert_eq!(
        (&entry["device"], &entry["proof"], &entry["address"]),
        (&json!("lamp"), &json!("local"), &json!("127.0.0.1"))
    );
    assert_eq!(api.send("DELETE", lamp, &[], "").await.status, 204);
    let before = json!({"site": "lab", "tags": {"floor": "1", "room": "5"}});
    assert_eq!(
        latest(&api).await,
        json!(["local", "delete", "device", "lamp", 204, before, null])
    );
}

#[tokio::test]
async fn shadow_client_and_cluster_changes_are_audited_without_secrets() {
    let api = Api::new().await;
    api.node.connect("app/1").await;

    let shadow = "/api/v1/devices/lamp/shadows/$classic";
    for (method, uri, body, expected) in [
        (
            "PATCH",
            shadow,
            r#"{"desired":{"on":true}}"#,
            json!(["local", "change", "shadow", "$classic", 200, null, {"desired": {"on": true}}]),
        ),
        (
            "PUT",
            shadow,
            r#"{"desired":{"on":false},"reported":null}"#,
            json!(["local", "change", "shadow", "$classic", 200, {"desired": {"on": true}}, {"desired": {"on": false}}]),
        ),
        (
            "DELETE",
            shadow,
            "",
            json!(["local", "delete", "shadow", "$classic", 204, {"desired": {"on": false}}, null]),
        ),
        (
            "DELETE",
            "/api/v1/clients/app%2F1?clean_session=true",
            "",
            json!(["local", "disconnect", "client", "app/1", 204, null, {"clean_session": true}]),
        ),
        (
            "POST",
            "/api/v1/cluster/shards/3/transfer",
            r#"{"to":2}"#,
            json!(["local", "transfer", "shard", "3", 204, null, {"to": 2}]),
        ),
        (
            "POST",
            "/api/v1/cluster/tokens",
            r#"{"ttl_seconds":60}"#,
            json!(["local", "create", "join-token", null, 201, null, {"ttl_seconds": 60}]),
        ),
    ] {
        let content_type = if method == "PATCH" { MERGE } else { JSON };
        let response = api.send(method, uri, &[content_type], body).await;
        assert!(response.status < 300, "{response:?}");
        assert_eq!(latest(&api).await, expected, "{method} {uri}");
    }
}

#[tokio::test]
async fn each_catalog_change_is_audited_once() {
    let api = Api::new().await;
    let (sites, hq) = ("/api/v1/sites", "/api/v1/sites/hq");
    let before = json!({"address": "1 Main St"});
    let after = json!({"address": "2 Main St"});

    for (method, uri, body, expected) in [
        (
            "POST",
            sites,
            r#"{"name":"hq","spec":{"address":"1 Main St","time_zone":"UTC"}}"#,
            json!(["local", "create", "site", "hq", 201, null, {"address": "1 Main St", "time_zone": "UTC"}]),
        ),
        (
            "PATCH",
            hq,
            r#"{"spec":{"address":"2 Main St"}}"#,
            json!(["local", "change", "site", "hq", 200, before, after]),
        ),
        (
            "PUT",
            hq,
            r#"{"spec":{"address":"2 Main St","time_zone":"UTC"}}"#,
            json!(["local", "change", "site", "hq", 200, before, after]),
        ),
        (
            "DELETE",
            hq,
            "",
            json!(["local", "delete", "site", "hq", 204, {"address": "2 Main St", "time_zone": "UTC"}, null]),
        ),
    ] {
        let content_type = if method == "PATCH" { MERGE } else { JSON };
        let response = api.send(method, uri, &[content_type], body).await;
        assert!(response.status < 300, "{response:?}");
        assert_eq!(latest(&api).await, expected, "{method} {uri}");
    }

    assert_eq!(
        log(&api, "").await.len(),
        3,
        "the second PUT changed nothing"
    );
}

#[tokio::test(start_paused = true)]
async fn a_catalog_change_is_audited_before_this_node_has_applied_it() {
    let api = Api::new().await;
    let hq = "/api/v1/sites/hq";
    let replica = &api.node.meta_replica;
    api.send("PUT", hq, &[JSON], r#"{"spec":{}}"#).await;

    let deletion = replica.lag_during(api.send("DELETE", hq, &[], "")).await;
    assert_eq!(deletion.status, 504);
    assert_eq!(
        latest(&api).await,
        json!(["local", "delete", "site", "hq", 504, null, null])
    );

    let creation = api.send("PUT", "/api/v1/sites/lab", &[JSON], r#"{"spec":{}}"#);
    assert_eq!(replica.lag_during(creation).await.status, 504);
    assert_eq!(
        latest(&api).await,
        json!(["local", "change", "site", "lab", 504, null, null])
    );
}

#[tokio::test]
async fn no_op_requests_are_not_audited() {
    let api = Api::new().await;
    api.node.add_device("lamp", r#"{"site":"hq"}"#).await;
    let lamp = "/api/v1/devices/lamp";
    for (method, uri, body) in [
        ("GET", lamp, ""),
        ("PATCH", lamp, r#"{"site":"hq","type":null}"#),
        ("PUT", lamp, r#"{"site":"hq"}"#),
        ("PATCH", lamp, r#"{"sight":"hq"}"#),
        ("PATCH", "/api/v1/devices/nobody", "{}"),
        ("DELETE", "/api/v1/clients/nobody", ""),
        ("PUT", "/api/v1/sites/hq?dry_run=true", r#"{"spec":{}}"#),
    ] {
        let kind = if method == "PATCH" { MERGE } else { JSON };
        api.send(method, uri, &[kind], body).await;
        assert_eq!(
            log(&api, "").await,
            [] as [Value; 0],
            "{method} {uri} {body}"
        );
    }
}

#[tokio::test]
async fn change_completes_and_is_audited_after_a_disconnect() {
    let api = Api::new().await;
    api.node.add_device("lamp", "{}").await;

    api.node.ledger.hold();
    {
        let request = api.send(
            "PATCH",
            "/api/v1/devices/lamp",
            &[MERGE],
            r#"{"site":"hq"}"#,
        );
        let result = tokio::time::timeout(Duration::from_millis(50), request).await;
        assert!(result.is_err(), "the request is blocked");
    }

    api.node.ledger.release();
    while log(&api, "").await.is_empty() {
        sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(latest(&api).await[6], json!({"site": "hq"}));
}

#[tokio::test(start_paused = true)]
async fn a_change_is_rejected_if_its_entry_cannot_be_stored_first() {
    let api = Api::new().await;
    // The shards store the audit log, but not the catalog.
    api.node
        .ledger
        .inject_error(Some(ProposeError::StorageFull));
    let response = api
        .send("PUT", "/api/v1/sites/hq", &[JSON], r#"{"spec":{}}"#)
        .await;
    response.assert_problem(503, "storage-full");
    assert_eq!(api.get("/api/v1/sites/hq").await.status, 404);
}

#[tokio::test(start_paused = true)]
async fn failed_audit_write_is_retried_without_blocking() {
    let api = Api::new().await;
    api.node.ledger.hold();
    let site = r#"{"spec":{"address":"here"}}"#;
    let fail_after_provisional_entry = async {
        while api.node.ledger.held_proposal_count() == 0 {
            sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(api.get("/api/v1/sites/hq").await.status, 404);
        api.node.ledger.release();
        api.node
            .ledger
            .inject_error(Some(ProposeError::StorageFull));
    };
    let change = api.send("PUT", "/api/v1/sites/hq", &[JSON], site);
    let (response, ()) = tokio::join!(change, fail_after_provisional_entry);
    assert_eq!(response.status, 201);
    sleep(Duration::from_secs(5)).await;
    assert_eq!(log(&api, "").await, [] as [Value; 0]);
    api.node.ledger.inject_error(None);
    sleep(Duration::from_secs(2)).await;
    assert_eq!(latest(&api).await[6], json!({"address": "here"}));
}

#[tokio::test(start_paused = true)]
async fn repeated_denials_are_aggregated() {
    let api = Api::new().await;
    let cross_site = [MERGE, ("sec-fetch-site", "cross-site")];
    for _ in 0..20 {
        let response = api
            .send("PATCH", "/api/v1/devices/lamp", &cross_site, "{}")
            .await;
        assert_eq!(response.status, 403);
    }
    sleep(Duration::from_secs(1)).await;
    let entry = log(&api, "").await.remove(0);
    assert_eq!(
        (&entry["status"], &entry["count"]),
        (&json!(403), &json!(1))
    );
    api.stop.send_replace(true);
    sleep(Duration::from_secs(2)).await;
    let entries = log(&api, "").await;
    let counts: Vec<_> = entries.iter().map(|entry| &entry["count"]).collect();
    assert_eq!(counts, [&json!(20)]);
}

/// Entries a second apart, the latest now.
async fn fill(api: &Api, count: u64) {
    let entry = |number: u64| Entry {
        id: AuditId {
            at: umbel_core::time::Timestamp::from_millis(
                NOW.millis() - (count - 1 - number) * 1000,
            ),
            origin: 1,
            number,
        },
        caller: if number.is_multiple_of(2) {
            "anna"
        } else {
            "ben"
        }
        .to_owned(),
        credential: AuditCredential::Token("deploy".to_owned()),
        address: None,
        request_id: format!("r{number}"),
        verb: "change".to_owned(),
        kind: "site".to_owned(),
        name: Some("hq".to_owned()),
        device: None,
        status: 200,
        before: None,
        after: Some(r#"{"a":1}"#.to_owned()),
        count: 1,
    };
    let entries = (0..count).map(entry).collect();
    api.node
        .services
        .fleet
        .append_audit(entries)
        .await
        .expect("written");
}

#[tokio::test]
async fn log_is_paginated_and_filtered() {
    let api = Api::new().await;
    fill(&api, 10).await;
    let numbers = async |query: &str| -> Vec<String> {
        let entries = log(&api, query).await;
        let ids = entries
            .iter()
            .map(|entry| entry["request_id"].as_str().expect("text").to_owned());
        ids.collect()
    };
    assert_eq!(numbers("?by=anna&kind=sites&limit=2").await, ["r8", "r6"]);
    assert_eq!(numbers("?since=2026-11-20T17:14:32Z").await, ["r9", "r8"]);
    assert_eq!(numbers("?until=2026-11-20T17:14:25Z").await, ["r0"]);
    assert_eq!(numbers("?device=lamp").await, [] as [&str; 0]);
    let first = api.get("/api/v1/audit?limit=7").await;
    let link = first
        .header("link")
        .split(['<', '>'])
        .nth(1)
        .expect("a link");
    let rest = api.get(link).await.json();
    assert_eq!(rest["items"].as_array().map(Vec::len), Some(3));
    assert!(rest.get("next").is_none() && rest.get("missing_shards").is_none());
    for bad in ["since=yesterday", "by=", "whom=anna", "cursor=zzz"] {
        let refused = api.get(&format!("/api/v1/audit?{bad}")).await;
        refused.assert_problem(400, "invalid-request");
    }
    api.node.lose_shard(3);
    assert_eq!(
        api.get("/api/v1/audit").await.json()["missing_shards"],
        json!([3])
    );
}

#[tokio::test]
async fn large_log_is_exported_as_ndjson() {
    let api = Api::new().await;
    api.node.lose_shard(3);
    api.node.lose_shard(5);
    fill(&api, 100_000).await;
    let accept = [("accept", "application/x-ndjson")];
    let response = api.send("GET", "/api/v1/audit?by=anna", &accept, "").await;
    assert_eq!(response.header("content-type"), "application/x-ndjson");
    let text = str::from_utf8(&response.body).expect("text");
    let mut lines = text.lines();
    assert_eq!(lines.next_back(), Some(r#"{"missing_shards":[3,5]}"#));
    let ids = lines.map(|line| {
        let entry: Value = serde_json::from_str(line).expect("a document");
        entry["request_id"].as_str().expect("text").to_owned()
    });
    let expected = (0..100_000)
        .rev()
        .step_by(2)
        .map(|number| format!("r{}", number - 1));
    assert!(ids.eq(expected));
}
