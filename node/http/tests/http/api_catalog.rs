//! Tests of the catalog endpoints.

use std::net::Ipv4Addr;

use axum::Extension;
use serde_json::{Value, json};
use tokio::sync::watch;
use umbel_core::catalog::Kind;
use umbel_http::{Limits, server::ClientAddress};

use crate::{
    node::TestNode,
    support::{Api, JSON, MERGE, call, unauthenticated_router},
};

#[tokio::test]
async fn a_resource_is_made_read_changed_and_deleted() {
    let api = Api::new().await;
    let body = r#"{"name":"hq","spec":{"address":"1 Main St","time_zone":"Europe/Berlin"}}"#;
    let created = api.send("POST", "/api/v1/sites", &[JSON], body).await;
    assert_eq!((created.status, created.header("etag")), (201, "\"1\""));
    assert_eq!(created.header("location"), "/api/v1/sites/hq");
    let fetched = api.get("/api/v1/sites/hq").await;
    let mut expected = json!({
        "kind": "site", "name": "hq", "revision": 1, "changed_by": "local",
        "changed_at": "2026-11-20T17:14:33.042Z",
        "spec": {"address": "1 Main St", "time_zone": "Europe/Berlin"},
    });
    assert_eq!(created.json(), expected);
    expected["device_count"] = json!(0);
    assert_eq!(fetched.json(), expected);
    let duplicate = api.send("POST", "/api/v1/sites", &[JSON], body).await;
    duplicate.assert_problem(409, "conflict");
    // A response body is valid as a request body.
    let fetched_body = fetched.json().to_string();
    let replaced = api
        .send("PUT", "/api/v1/sites/hq", &[JSON], &fetched_body)
        .await;
    assert_eq!((replaced.status, replaced.header("etag")), (200, "\"1\""));
    let if_match = ("if-match", "\"1\"");
    let patch = r#"{"spec":{"address":null,"description":"Main"}}"#;
    let patched = api
        .send("PATCH", "/api/v1/sites/hq", &[MERGE, if_match], patch)
        .await;
    assert_eq!((patched.status, patched.header("etag")), (200, "\"2\""));
    let spec = json!({"description": "Main", "time_zone": "Europe/Berlin"});
    assert_eq!(patched.json()["spec"], spec);
    let stale = api
        .send("PATCH", "/api/v1/sites/hq", &[MERGE, if_match], patch)
        .await;
    stale.assert_problem(412, "precondition-failed");
    assert_eq!(stale.header("etag"), "\"2\"");
    let unchanged = [("if-none-match", "\"2\"")];
    let unchanged = api.send("GET", "/api/v1/sites/hq", &unchanged, "").await;
    assert_eq!(unchanged.status, 304);
    let revisions = api.get("/api/v1/sites/hq/revisions").await.json();
    let numbers = revisions["items"].as_array().expect("a list").iter();
    let numbers: Vec<_> = numbers.map(|item| item["revision"].clone()).collect();
    assert_eq!(numbers, [2, 1]);
    let deleted = api.send("DELETE", "/api/v1/sites/hq", &[], "").await;
    assert_eq!(deleted.status, 204);
    for path in ["/api/v1/sites/hq", "/api/v1/sites/hq/revisions"] {
        api.get(path).await.assert_problem(404, "not-found");
    }
}

#[tokio::test]
async fn site_device_count_is_omitted_while_shards_are_unavailable() {
    let api = Api::new().await;
    for (id, site) in [("a", "hq"), ("b", "hq"), ("c", "plant")] {
        let attributes = json!({ "site": site }).to_string();
        api.node.add_device(id, &attributes).await;
    }
    for site in ["hq", "quay"] {
        let path = format!("/api/v1/sites/{site}");
        api.send("PUT", &path, &[JSON], r#"{"spec":{}}"#).await;
    }

    let counts = async || {
        let sites = api.get("/api/v1/sites").await.json();
        [0, 1].map(|site| sites["items"][site]["device_count"].clone())
    };
    assert_eq!(counts().await, [2, 0]);
    let site = api.get("/api/v1/sites/hq").await.json();
    assert_eq!(site["device_count"], 2);

    api.node.fail_owners(umbel_actors::Refused::Unavailable);
    assert_eq!(counts().await, [Value::Null, Value::Null]);
}

#[tokio::test]
async fn a_list_is_paged_by_names() {
    let api = Api::new().await;
    for name in ["c", "a", "b"] {
        let path = format!("/api/v1/groups/{name}");
        let created = api.send("PUT", &path, &[JSON], r#"{"spec":{}}"#).await;
        assert_eq!(created.status, 201);
    }
    let names = |page: &Value| {
        let items = page["items"].as_array().expect("a list").iter();
        items.map(|item| item["name"].clone()).collect::<Vec<_>>()
    };
    let first = api.get("/api/v1/groups?limit=2").await;
    assert!(first.header("link").contains("rel=\"next\""));
    let first = first.json();
    assert_eq!(names(&first), ["a", "b"]);
    let cursor = first["next"].as_str().expect("there is more");
    let last = api
        .get(&format!("/api/v1/groups?cursor={cursor}"))
        .await
        .json();
    assert_eq!(names(&last), ["c"]);
    assert!(last["next"].is_null());
    assert_eq!(names(&api.get("/api/v1/sites").await.json()), [""; 0]);
}

#[tokio::test]
async fn a_dry_run_answers_as_the_change_would_and_changes_nothing() {
    let api = Api::new().await;
    let good = r#"{"spec":{"description":"x"}}"#;
    let path = "/api/v1/groups/doors";
    let dry_run_path = format!("{path}?dry_run=true");
    let response = api.send("PUT", &dry_run_path, &[JSON], good).await;
    assert_eq!(response.status, 201);
    assert_eq!(response.json()["spec"]["description"], "x");
    api.get(path).await.assert_problem(404, "not-found");
    let bad = r#"{"spec":{"query":"site:"}}"#;
    let refused = api.send("PUT", &dry_run_path, &[JSON], bad).await;
    assert_eq!(
        refused.assert_problem(400, "invalid-request")["errors"][0]["pointer"],
        "#/spec/query"
    );
    api.send("PUT", path, &[JSON], good).await;
    let response = api.send("DELETE", &dry_run_path, &[], "").await;
    assert_eq!(response.status, 204);
    assert_eq!(api.get(path).await.status, 200);
    let misspelled = api
        .send("DELETE", &format!("{path}?dryrun=true"), &[], "")
        .await;
    misspelled.assert_problem(400, "invalid-request");
}

#[tokio::test]
async fn errors_name_the_invalid_field_and_dependents() {
    let api = Api::new().await;
    let policy = r#"{"spec":{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":"iot:*","Resource":"*"}]}}"#;
    let put = async |path: &str, body: &str| api.send("PUT", path, &[JSON], body).await;
    assert_eq!(put("/api/v1/policies/shop", policy).await.status, 201);
    let role = r#"{"spec":{"policy":"shop"}}"#;
    assert_eq!(put("/api/v1/roles/till", role).await.status, 201);
    let in_use = api.send("DELETE", "/api/v1/policies/shop", &[], "").await;
    let problem = in_use.assert_problem(409, "conflict");
    assert_eq!(
        problem["detail"],
        "policy `shop` is in use by role `till`. Change or remove these first, or force the deletion with \
         `--force` or `?force=true`"
    );
    for (path, body, pointer) in [
        (
            "/api/v1/roles/x",
            r#"{"spec":{"policy":"shoe"}}"#,
            "#/spec/policy",
        ),
        (
            "/api/v1/policies/x",
            r#"{"spec":{"Version":"1"}}"#,
            "#/spec/Version",
        ),
        ("/api/v1/sites/x", r#"{"spec":5}"#, "#/spec"),
        ("/api/v1/sites/x", r#"{"address":"x"}"#, "#/address"),
        ("/api/v1/sites/x", r#"{"name":"y","spec":{}}"#, "#/name"),
        ("/api/v1/sites/x", r#"{"kind":"role","spec":{}}"#, "#/kind"),
        ("/api/v1/sites/a%20b", r#"{"spec":{}}"#, "path"),
    ] {
        let problem = put(path, body).await.assert_problem(400, "invalid-request");
        assert_eq!(problem["errors"][0]["pointer"], pointer, "{path} {body}");
    }
    let nameless = api
        .send("POST", "/api/v1/sites", &[JSON], r#"{"spec":{}}"#)
        .await;
    nameless.assert_problem(400, "invalid-request");
    api.send("DELETE", "/api/v1/roles/x", &[], "")
        .await
        .assert_problem(404, "not-found");
    api.node.log.set_full(true);
    put("/api/v1/sites/x", r#"{"spec":{}}"#)
        .await
        .assert_problem(503, "storage-full");
}

#[tokio::test]
async fn plaintext_catalog_access_is_local_only() {
    let (_stop, stopped) = watch::channel(false);
    let node = TestNode::new().await;
    let router = unauthenticated_router(&node, &Limits::default(), stopped);
    let get_sites = async |ip: Ipv4Addr, host: &str| {
        let router = router.clone().layer(Extension(ClientAddress(ip.into())));
        call(&router, "GET", "/api/v1/sites", &[("host", host)], "").await
    };

    assert_eq!(
        get_sites(Ipv4Addr::LOCALHOST, "localhost:8080")
            .await
            .status,
        200
    );
    let remote = get_sites(Ipv4Addr::new(192, 0, 2, 7), "localhost:8080").await;
    remote.assert_problem(403, "forbidden");
    let rebound = get_sites(Ipv4Addr::LOCALHOST, "rebound.example").await;
    rebound.assert_problem(403, "forbidden");

    let local = Extension(ClientAddress(Ipv4Addr::LOCALHOST.into()));
    let forwarded = [("x-forwarded-for", "192.0.2.7")];
    let forwarded = call(&router.layer(local), "GET", "/api/v1/sites", &forwarded, "").await;
    forwarded.assert_problem(403, "forbidden");
}

/// The OpenAPI schema of a spec and its validation are maintained separately.
#[tokio::test]
async fn openapi_spec_fields_match_validation() {
    let api = Api::new().await;
    let document = api.get("/api/openapi.json").await.json();
    for kind in Kind::ALL.into_iter().filter(|kind| kind.is_user_writable()) {
        let words = kind.singular().split('-');
        let type_name: String = words
            .map(|word| word[..1].to_uppercase() + &word[1..])
            .collect();
        let schema = &document["components"]["schemas"][format!("{type_name}Spec")];
        let documented = schema["properties"].as_object().expect("members").keys();
        let mut documented: Vec<_> = documented.map(String::as_str).collect();
        let path = format!("/api/v1/{}/x", kind.plural());
        let refused = api.send("PUT", &path, &[JSON], r#"{"spec":{"qqqqqqqqqq":1}}"#);
        let detail = refused.await.json()["detail"]
            .as_str()
            .expect("text")
            .to_owned();
        let accepted = detail.rsplit_once("expected one of ").expect("a list").1;
        let mut accepted: Vec<_> = accepted.split(", ").collect();
        accepted.sort_unstable();
        documented.sort_unstable();
        assert_eq!(documented, accepted, "{kind}");
    }
}

#[tokio::test]
async fn a_patch_that_sends_unset_fields_as_null_changes_nothing() {
    let api = Api::new().await;
    let path = "/api/v1/sites/hq";
    api.send("PUT", path, &[JSON], r#"{"spec":{"address":"Dock 1"}}"#)
        .await;

    let body = r#"{"spec":{"address":null,"unset_marker":null}}"#;
    let problem = api.send("PATCH", path, &[JSON], body).await.json();
    assert_eq!(problem["status"], 400);
    assert_eq!(api.get(path).await.json()["spec"]["address"], "Dock 1");
}
