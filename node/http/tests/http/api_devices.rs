use serde_json::json;

use crate::support::{Api, JSON, MERGE};

async fn fleet() -> Api {
    let api = Api::new().await;
    api.node
        .add_device(
            "a",
            r#"{"type":"camera","region":"eu-1","tags":{"model":"x2"}}"#,
        )
        .await;
    api.node
        .add_device("b", r#"{"type":"camera","site":"hall 7"}"#)
        .await;
    api.node
        .add_device(
            "c",
            r#"{"type":"controller","region":"eu-1","tags":{"model":"x2","n":"1"}}"#,
        )
        .await;
    api.node.connect("b").await;
    api.node.connect("c").await.lose_connection().await;
    api
}

async fn ids(api: &Api, query: &str) -> Vec<String> {
    let response = api.get(&format!("/api/v1/devices{query}")).await;
    assert_eq!(response.status, 200, "{response:?}");
    let body = response.json();
    let items = body["items"].as_array().expect("items").clone();
    items
        .iter()
        .map(|item| item["id"].as_str().expect("id").to_owned())
        .collect()
}

#[tokio::test]
async fn devices_are_filtered_by_state_type_site_region_and_tags() {
    let api = fleet().await;
    for (query, expected) in [
        ("", vec!["a", "b", "c"]),
        ("?state=online", vec!["b"]),
        ("?state=online&state=stale&state=offline", vec!["b", "c"]),
        ("?type=camera", vec!["a", "b"]),
        ("?site=hall+7", vec!["b"]),
        ("?site=hall%207", vec!["b"]),
        ("?region=eu-1&type=controller", vec!["c"]),
        ("?tag=model%3Dx2", vec!["a", "c"]),
        ("?tag=model=x2&tag=n=1", vec!["c"]),
        ("?region=nowhere", vec![]),
        ("?q=type:cam*%20AND%20NOT%20state:online", vec!["a"]),
        ("?q=tags.model:X2&type=controller", vec!["c"]),
    ] {
        assert_eq!(ids(&api, query).await, expected, "{query}");
    }
}

#[tokio::test]
async fn pages_follow_each_other_by_cursor_and_link() {
    let api = fleet().await;
    let first = api.get("/api/v1/devices?type=camera&limit=1").await;
    assert_eq!(first.json()["items"][0]["id"], "a");
    let cursor = first.json()["next"]
        .as_str()
        .expect("a next page")
        .to_owned();
    let link = first.header("link").to_owned();
    assert_eq!(
        link,
        format!("</api/v1/devices?type=camera&limit=1&cursor={cursor}>; rel=\"next\"")
    );
    // An insert between two requests does not shift the pages.
    api.node.add_device("aa", r#"{"type":"camera"}"#).await;
    let uri = link
        .split(['<', '>'])
        .nth(1)
        .expect("a URI in the link")
        .to_owned();
    let second = api.get(&uri).await;
    assert_eq!(second.json()["items"][0]["id"], "aa");
    let rest = api.get("/api/v1/devices?type=camera&limit=1000").await;
    assert!(rest.json().get("next").is_none());
    assert_eq!(rest.header("link"), "");
}

#[tokio::test]
async fn invalid_query_error_names_the_parameter() {
    let api = fleet().await;
    for (query, pointer) in [
        ("limit=0", "query:limit"),
        ("limit=1001", "query:limit"),
        ("limit=x", "query:limit"),
        ("cursor=zzz", "query:cursor"),
        ("state=gone", "query:state"),
        ("stat=online", "query:stat"),
        ("type=", "query:type"),
        ("type=a&type=b", "query:type"),
        ("tag=model", "query:tag"),
        ("tag==x", "query:tag"),
        ("q=", "query:q"),
        ("search=", "query:search"),
        ("search=+", "query:search"),
        ("search=1+2+3+4+5+6+7+8+9", "query:search"),
        ("sort=age", "query:sort"),
        ("sort=--id", "query:sort"),
        ("id=a+b", "query:id"),
        (&"id=a&".repeat(101), "query:id"),
    ] {
        let response = api.get(&format!("/api/v1/devices?{query}")).await;
        let body = response.assert_problem(400, "invalid-request");
        assert_eq!(body["errors"][0]["pointer"], pointer, "{query}");
        assert!(body["errors"][0]["code"].is_string());
    }
    let many_tags = "tag=a=b&".repeat(17);
    api.get(&format!("/api/v1/devices?{many_tags}"))
        .await
        .assert_problem(400, "invalid-request");
}

#[tokio::test]
async fn query_syntax_error_reports_the_column() {
    let api = fleet().await;
    for (query, detail) in [
        (
            "state:offline%20AND%20sit:hq",
            "column 19: unknown field `sit`; did you mean `site`?",
        ),
        (
            "thingId:1.2",
            "column 1: devices cannot be queried by `thingId` yet",
        ),
    ] {
        let response = api.get(&format!("/api/v1/devices?q={query}")).await;
        let body = response.assert_problem(400, "invalid-request");
        assert_eq!(body["errors"][0]["pointer"], "query:q");
        assert_eq!(body["errors"][0]["detail"], detail);
    }
}

#[tokio::test]
async fn a_device_is_shown_with_its_revision_as_entity_tag() {
    let api = fleet().await;
    let response = api.get("/api/v1/devices/a").await;
    assert_eq!(response.status, 200);
    assert_eq!(response.header("etag"), "\"1\"");
    let body = response.json();
    assert_eq!(body["state"], "never");
    assert_eq!(body["tags"], json!({"model": "x2"}));
    assert_eq!(body["created_at"], "2026-11-20T17:14:33.042Z");
    assert_eq!(response.header("cache-control"), "no-store");
    assert_eq!(
        api.send("HEAD", "/api/v1/devices/a", &[], "").await.status,
        200
    );
}

#[tokio::test]
async fn unknown_device_is_404_and_invalid_id_is_400() {
    let api = fleet().await;
    api.get("/api/v1/devices/nobody")
        .await
        .assert_problem(404, "not-found");
    for bad in ["a%2Fb", "a%20b", "%FF", &"x".repeat(129)] {
        let response = api.get(&format!("/api/v1/devices/{bad}")).await;
        response.assert_problem(400, "invalid-request");
    }
}

#[tokio::test]
async fn a_device_is_created_once_with_if_none_match() {
    let api = Api::new().await;
    let create_only = [JSON, ("if-none-match", "*")];
    let body = r#"{"type":"camera","tags":{"a":"1"}}"#;
    let created = api
        .send("PUT", "/api/v1/devices/new", &create_only, body)
        .await;
    assert_eq!(created.status, 201, "{created:?}");
    assert_eq!(created.header("etag"), "\"1\"");
    assert_eq!(created.json()["type"], "camera");
    let duplicate = api
        .send("PUT", "/api/v1/devices/new", &create_only, body)
        .await;
    duplicate.assert_problem(412, "precondition-failed");
    assert_eq!(duplicate.header("etag"), "\"1\"");
}

#[tokio::test]
async fn put_replaces_device_attributes() {
    let api = fleet().await;
    let body = r#"{"site":"roof","tags":{"new":"1"}}"#;
    let response = api
        .send(
            "PUT",
            "/api/v1/devices/a",
            &[JSON, ("if-match", "\"1\"")],
            body,
        )
        .await;
    assert_eq!(response.status, 200, "{response:?}");
    let device = response.json();
    assert_eq!(device["type"], json!(null));
    assert_eq!(device["region"], json!(null));
    assert_eq!(device["site"], "roof");
    assert_eq!(device["tags"], json!({"new": "1"}));
    assert_eq!(device["revision"], 2);
}

#[tokio::test]
async fn put_marks_an_auto_created_device_as_listed() {
    let api = Api::new().await;
    api.node.connect("a").await;
    let before = api.get("/api/v1/devices/a").await;
    assert_eq!(before.json()["listed"], false);
    let headers = [JSON, ("if-match", before.header("etag"))];
    let response = api
        .send("PUT", "/api/v1/devices/a", &headers, r#"{"site":"roof"}"#)
        .await;
    assert_eq!(response.status, 200, "{response:?}");
    let device = response.json();
    assert_eq!(
        (&device["listed"], &device["site"]),
        (&json!(true), &json!("roof"))
    );
    assert_eq!(
        response.header("etag"),
        format!("\"{}\"", device["revision"])
    );
    let fetched = api.get("/api/v1/devices/a").await.json();
    assert_eq!(fetched, device);
}

#[tokio::test]
async fn put_with_if_match_creates_nothing() {
    let api = Api::new().await;
    let response = api
        .send("PUT", "/api/v1/devices/x", &[JSON, ("if-match", "*")], "{}")
        .await;
    response.assert_problem(412, "precondition-failed");
    assert!(ids(&api, "").await.is_empty());
}

#[tokio::test]
async fn patch_merges_and_null_removes() {
    let api = fleet().await;
    let body = r#"{"type":null,"tags":{"model":null,"k":"v"},"attributes":{"serial":"7"}}"#;
    let response = api.send("PATCH", "/api/v1/devices/a", &[MERGE], body).await;
    assert_eq!(response.status, 200, "{response:?}");
    assert_eq!(response.header("etag"), "\"2\"");
    let device = response.json();
    assert_eq!(device["type"], json!(null));
    assert_eq!(device["region"], "eu-1");
    assert_eq!(device["tags"], json!({"k": "v"}));
    assert_eq!(device["attributes"], json!({"serial": "7"}));
}

#[tokio::test]
async fn a_patch_at_an_old_revision_is_412_and_changes_nothing() {
    let api = fleet().await;
    let stale = [MERGE, ("if-match", "\"9\"")];
    let response = api
        .send("PATCH", "/api/v1/devices/a", &stale, r#"{"type":"x"}"#)
        .await;
    response.assert_problem(412, "precondition-failed");
    assert_eq!(api.get("/api/v1/devices/a").await.json()["type"], "camera");
    let current = [MERGE, ("if-match", "\"9\", \"1\"")];
    let response = api
        .send("PATCH", "/api/v1/devices/a", &current, r#"{"type":"x"}"#)
        .await;
    assert_eq!(response.status, 200);
    let bad = [MERGE, ("if-match", "1")];
    let response = api.send("PATCH", "/api/v1/devices/a", &bad, "{}").await;
    let body = response.assert_problem(400, "invalid-request");
    assert_eq!(body["errors"][0]["pointer"], "header:if-match");
}

#[tokio::test(start_paused = true)]
async fn conditional_patch_that_loses_a_race_is_412() {
    let api = fleet().await;
    let rival = api.send("PATCH", "/api/v1/devices/a", &[MERGE], r#"{"site":"y"}"#);
    let headers = [MERGE, ("if-match", "\"1\"")];
    let request = api.send("PATCH", "/api/v1/devices/a", &headers, r#"{"type":"x"}"#);
    let response = api.node.race(rival, request).await;
    response.assert_problem(412, "precondition-failed");
}

#[tokio::test(start_paused = true)]
async fn unconditional_put_that_loses_a_race_is_retried() {
    let api = fleet().await;
    let rival = api.send("PATCH", "/api/v1/devices/a", &[MERGE], r#"{"site":"y"}"#);
    let request = api.send("PUT", "/api/v1/devices/a", &[JSON], r#"{"type":"x"}"#);
    let response = api.node.race(rival, request).await;
    assert_eq!(response.status, 200);
    assert_eq!(response.header("etag"), "\"3\"");
}

#[tokio::test]
async fn patch_of_an_unknown_device_is_404() {
    let api = fleet().await;
    let response = api
        .send("PATCH", "/api/v1/devices/nobody", &[MERGE], "{}")
        .await;
    response.assert_problem(404, "not-found");
}

#[tokio::test]
async fn invalid_bodies_are_rejected() {
    let api = fleet().await;
    for (method, headers, body, status, slug) in [
        (
            "PUT",
            vec![("content-type", "text/plain")],
            "{}",
            415,
            "unsupported-media-type",
        ),
        ("PUT", vec![], "{}", 415, "unsupported-media-type"),
        ("PUT", vec![JSON], "", 400, "invalid-request"),
        ("PUT", vec![JSON], "[]", 400, "invalid-request"),
        ("PUT", vec![JSON], "{", 400, "invalid-request"),
        ("PUT", vec![JSON], r#"{"typo":"x"}"#, 400, "invalid-request"),
        ("PUT", vec![JSON], r#"{"type":1}"#, 400, "invalid-request"),
        (
            "PUT",
            vec![JSON],
            r#"{"type":"a","type":"b"}"#,
            400,
            "invalid-request",
        ),
        (
            "PATCH",
            vec![("content-type", "text/plain")],
            "{}",
            415,
            "unsupported-media-type",
        ),
        ("PATCH", vec![MERGE], "7", 400, "invalid-request"),
        (
            "PATCH",
            vec![MERGE],
            r#"{"typo":"x"}"#,
            400,
            "invalid-request",
        ),
        (
            "PATCH",
            vec![MERGE],
            r#"{"tags":{"a":1}}"#,
            400,
            "invalid-request",
        ),
    ] {
        let response = api.send(method, "/api/v1/devices/a", &headers, body).await;
        response.assert_problem(status, slug);
    }
    let deep = format!("{}{}", "[".repeat(200), "]".repeat(200));
    let response = api.send("PUT", "/api/v1/devices/a", &[JSON], &deep).await;
    let body = response.assert_problem(400, "invalid-request");
    assert_eq!(body["errors"][0]["code"], "too-deep");
}

#[tokio::test]
async fn device_delete_honors_if_match() {
    let api = fleet().await;
    let response = api
        .send("DELETE", "/api/v1/devices/a", &[("if-match", "\"2\"")], "")
        .await;
    response.assert_problem(412, "precondition-failed");
    let response = api
        .send("DELETE", "/api/v1/devices/a", &[("if-match", "\"1\"")], "")
        .await;
    assert_eq!((response.status, response.body.len()), (204, 0));
    let response = api.send("DELETE", "/api/v1/devices/a", &[], "").await;
    response.assert_problem(404, "not-found");
}

#[tokio::test]
async fn unchanged_device_is_304() {
    let api = fleet().await;
    let uri = "/api/v1/devices/a";
    let etag = api.get(uri).await.header("etag").to_owned();
    let not_modified = api.send("GET", uri, &[("if-none-match", &etag)], "").await;
    assert_eq!((not_modified.status, not_modified.body.len()), (304, 0));
    assert_eq!(not_modified.header("etag"), etag);
    let modified = api
        .send("GET", uri, &[("if-none-match", "\"0\"")], "")
        .await;
    assert_eq!(modified.status, 200);
}

#[tokio::test]
async fn unknown_parameter_is_named_in_the_error() {
    let api = fleet().await;
    for (method, uri) in [
        ("GET", "/api/v1/devices/a?verbose=true"),
        ("DELETE", "/api/v1/devices/a?shadow=true"),
        ("GET", "/api/v1/quarantine?limit=1"),
        ("GET", "/api/v1/clients/a?limit=1"),
        ("PATCH", "/api/v1/devices/a/shadows/$classic?if-match=1"),
    ] {
        let response = api.send(method, uri, &[MERGE], "{}").await;
        let problem = response.assert_problem(400, "invalid-request");
        let name = uri.split(['?', '=']).nth(1).expect("a name");
        assert_eq!(problem["errors"][0]["pointer"], format!("query:{name}"));
    }
    assert_eq!(api.get("/metrics?collect=all").await.status, 200);
}

#[tokio::test]
async fn invalid_field_is_named_in_the_error() {
    let api = fleet().await;
    for (body, pointer) in [
        (r#"{"site":5}"#, "#/site"),
        (r#"{"typo":"x"}"#, "#/typo"),
        (
            r#"{"site":"x","tags":{"good":"x","bad/1":5}}"#,
            "#/tags/bad~11",
        ),
        (
            r#"{"attributes":{"two words":"x"}}"#,
            "#/attributes/two words",
        ),
    ] {
        let response = api.send("PATCH", "/api/v1/devices/a", &[MERGE], body).await;
        let problem = response.assert_problem(400, "invalid-request");
        assert_eq!(problem["errors"][0]["pointer"], pointer, "{body}");
    }
}

#[tokio::test]
async fn device_delete_keeps_shadows_by_default() {
    let api = fleet().await;
    let shadows =
        ["$classic", "config", "wifi"].map(|name| format!("/api/v1/devices/a/shadows/{name}"));
    for uri in &shadows {
        api.send("PATCH", uri, &[MERGE], r#"{"desired":{"a":1}}"#)
            .await;
    }
    assert_eq!(
        api.send("DELETE", "/api/v1/devices/a", &[], "")
            .await
            .status,
        204
    );
    assert_eq!(api.get(&shadows[1]).await.status, 200);
    let with_shadows = "/api/v1/devices/a?shadows=true";
    assert_eq!(api.send("DELETE", with_shadows, &[], "").await.status, 204);
    for uri in &shadows {
        api.get(uri).await.assert_problem(404, "not-found");
    }
    let second_delete = api.send("DELETE", with_shadows, &[], "").await;
    second_delete.assert_problem(404, "not-found");
}

#[tokio::test]
async fn a_device_may_be_named_register() {
    let api = Api::new().await;
    let path = "/api/v1/devices/register";
    let created = api.send("PUT", path, &[JSON], r#"{"type":"desk"}"#).await;
    assert_eq!(created.status, 201, "{created:?}");
    assert_eq!(api.get(path).await.json()["id"], "register");
    let anonymous = api
        .send("POST", path, &[JSON], r#"{"device_id":"a"}"#)
        .await;
    assert_eq!(
        anonymous.status, 400,
        "a caller without a certificate must send a CSR: {anonymous:?}"
    );
}
