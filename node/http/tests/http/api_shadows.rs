use serde_json::json;

use crate::support::{Api, JSON, MERGE};

const CLASSIC: &str = "/api/v1/devices/d/shadows/$classic";
const NAMED: &str = "/api/v1/devices/d/shadows/config";

#[tokio::test]
async fn patch_creates_merges_and_increments_the_version() {
    let api = Api::new().await;
    let body = r#"{"desired":{"a":1,"b":{"c":2}}}"#;
    let first = api.send("PATCH", CLASSIC, &[MERGE], body).await;
    assert_eq!(first.status, 200, "{first:?}");
    assert_eq!(first.header("etag"), "\"1\"");
    assert_eq!(
        first.json(),
        json!({"device": "d", "name": "$classic", "version": 1})
    );
    let body = r#"{"desired":{"a":null},"reported":{"b":{"c":1}}}"#;
    let second = api.send("PATCH", CLASSIC, &[MERGE], body).await;
    assert_eq!(second.header("etag"), "\"2\"");
    let shadow = api.get(CLASSIC).await;
    assert_eq!(shadow.header("etag"), "\"2\"");
    let document = shadow.json();
    assert_eq!(document["desired"], json!({"b": {"c": 2}}));
    assert_eq!(document["reported"], json!({"b": {"c": 1}}));
    assert_eq!(document["delta"], json!({"b": {"c": 2}}));
    assert_eq!(
        document["metadata"]["reported"]["b"]["c"]["timestamp"],
        1_795_194_873
    );
}

#[tokio::test]
async fn classic_and_named_shadows_are_independent() {
    let api = Api::new().await;
    api.send("PATCH", CLASSIC, &[MERGE], r#"{"desired":{"a":1}}"#)
        .await;
    api.get(NAMED).await.assert_problem(404, "not-found");
    let escaped = "/api/v1/devices/d/shadows/%24classic";
    assert_eq!(api.get(escaped).await.status, 200);
}

#[tokio::test]
async fn a_number_keeps_every_digit() {
    let api = Api::new().await;
    let section = r#"{"cost":1E400,"iccid":89010303310033979663}"#;
    let body = format!(r#"{{"reported":{section}}}"#);
    for method in ["PATCH", "PUT"] {
        let written = api.send(method, NAMED, &[JSON], &body).await;
        assert_eq!(written.status, 200, "{written:?}");
        let shadow = api.get(NAMED).await;
        let text = String::from_utf8_lossy(&shadow.body).into_owned();
        assert!(text.contains(section), "{text}");
    }
}

#[tokio::test]
async fn invalid_shadow_error_names_the_field() {
    let api = Api::new().await;
    for (body, pointer) in [
        (r#"{"desired":5}"#, "#/desired"),
        (r#"{"desired":{},"wanted":{}}"#, "#/wanted"),
        (r#"{"reported":{"a":{"b":[1,null]}}}"#, "#/reported/a/b/1"),
    ] {
        let response = api.send("PATCH", NAMED, &[MERGE], body).await;
        let problem = response.assert_problem(400, "invalid-request");
        assert_eq!(problem["errors"][0]["pointer"], pointer, "{body}");
    }
}

#[tokio::test]
async fn an_unchanged_shadow_is_304() {
    let api = Api::new().await;
    api.send("PATCH", NAMED, &[MERGE], r#"{"desired":{"a":1}}"#)
        .await;
    let not_modified = api
        .send("GET", NAMED, &[("if-none-match", "W/\"1\"")], "")
        .await;
    assert_eq!((not_modified.status, not_modified.body.len()), (304, 0));
    assert_eq!(not_modified.header("etag"), "\"1\"");
    let modified = api
        .send("GET", NAMED, &[("if-none-match", "\"0\"")], "")
        .await;
    assert_eq!(modified.status, 200);
}

#[tokio::test]
async fn a_patch_at_another_version_is_412() {
    let api = Api::new().await;
    let nothing = [MERGE, ("if-match", "\"1\"")];
    let body = r#"{"desired":{"a":1}}"#;
    api.send("PATCH", NAMED, &nothing, body)
        .await
        .assert_problem(412, "precondition-failed");
    api.send("PATCH", NAMED, &[MERGE], body).await;
    assert_eq!(
        api.send("PATCH", NAMED, &nothing, body)
            .await
            .header("etag"),
        "\"2\""
    );
    let stale = api.send("PATCH", NAMED, &nothing, body).await;
    stale.assert_problem(412, "precondition-failed");
    assert_eq!(stale.header("etag"), "\"2\"");
}

#[tokio::test]
async fn put_replaces_both_sections() {
    let api = Api::new().await;
    let body = r#"{"desired":{"a":1,"b":{"c":2,"d":3}},"reported":{"x":1}}"#;
    let created = api.send("PUT", NAMED, &[JSON], body).await;
    assert_eq!(created.status, 201, "{created:?}");
    let replaced = api
        .send("PUT", NAMED, &[JSON], r#"{"desired":{"b":{"c":5}}}"#)
        .await;
    assert_eq!(replaced.status, 200);
    let document = api.get(NAMED).await.json();
    assert_eq!(document["desired"], json!({"b": {"c": 5}}));
    assert_eq!(document["reported"], json!({}));
    assert_eq!(document["version"], 2);
}

#[tokio::test]
async fn put_creates_once_with_if_none_match_also_after_a_deletion() {
    let api = Api::new().await;
    let create_only = [JSON, ("if-none-match", "*")];
    assert_eq!(api.send("PUT", NAMED, &create_only, "{}").await.status, 201);
    api.send("PUT", NAMED, &create_only, "{}")
        .await
        .assert_problem(412, "precondition-failed");
    assert_eq!(api.send("DELETE", NAMED, &[], "").await.status, 204);
    let recreated = api
        .send("PUT", NAMED, &create_only, r#"{"desired":{"a":1}}"#)
        .await;
    assert_eq!(recreated.status, 201, "{recreated:?}");
    // The version keeps increasing across a deletion.
    assert_eq!(recreated.header("etag"), "\"3\"");
}

#[tokio::test]
async fn shadow_delete_honors_if_match() {
    let api = Api::new().await;
    api.send("PATCH", NAMED, &[MERGE], r#"{"desired":{"a":1}}"#)
        .await;
    let stale = api
        .send("DELETE", NAMED, &[("if-match", "\"5\"")], "")
        .await;
    stale.assert_problem(412, "precondition-failed");
    assert_eq!(
        api.send("DELETE", NAMED, &[("if-match", "\"1\"")], "")
            .await
            .status,
        204
    );
    api.get(NAMED).await.assert_problem(404, "not-found");
    api.send("DELETE", NAMED, &[], "")
        .await
        .assert_problem(404, "not-found");
}

#[tokio::test(start_paused = true)]
async fn a_shadow_that_changed_meanwhile_is_not_deleted() {
    let api = Api::new().await;
    let body = r#"{"desired":{"a":1}}"#;
    api.send("PATCH", NAMED, &[MERGE], body).await;
    let rival = api.send("PATCH", NAMED, &[MERGE], r#"{"desired":{"a":2}}"#);
    let request = api.send("DELETE", NAMED, &[("if-match", "\"1\"")], "");
    let response = api.node.race(rival, request).await;
    response.assert_problem(412, "precondition-failed");
    assert_eq!(api.get(NAMED).await.json()["desired"]["a"], 2);
}

#[tokio::test]
async fn invalid_shadow_returns_the_shadow_service_message() {
    let api = Api::new().await;
    for (body, detail) in [
        (r#"{"other":{}}"#, "State contains an invalid node: 'other'"),
        (r#"{"desired":1}"#, "Desired node must be an object"),
    ] {
        let response = api.send("PATCH", NAMED, &[MERGE], body).await;
        assert_eq!(
            response.assert_problem(400, "invalid-request")["detail"],
            detail
        );
        let response = api.send("PUT", NAMED, &[JSON], body).await;
        assert_eq!(
            response.assert_problem(400, "invalid-request")["detail"],
            detail
        );
    }
    let large = format!(r#"{{"desired":{{"a":"{}"}}}}"#, "x".repeat(9000));
    api.send("PATCH", NAMED, &[MERGE], &large)
        .await
        .assert_problem(413, "too-large");
    api.send("PATCH", NAMED, &[], "{}")
        .await
        .assert_problem(415, "unsupported-media-type");
    api.send("PATCH", "/api/v1/devices/d/shadows/a%2Fb", &[MERGE], "{}")
        .await
        .assert_problem(400, "invalid-request");
}

#[tokio::test]
async fn fields_other_than_state_are_rejected() {
    let api = Api::new().await;
    let body = r#"{"desired":{"a":1},"version":9}"#;
    let response = api.send("PATCH", NAMED, &[MERGE], body).await;
    response.assert_problem(400, "invalid-request");
}

#[tokio::test]
async fn shadows_are_listed_with_the_classic_one_first() {
    let api = Api::new().await;
    for name in ["b", "$classic", "a", "c"] {
        let uri = format!("/api/v1/devices/d/shadows/{name}");
        api.send("PATCH", &uri, &[MERGE], r#"{"desired":{"a":1}}"#)
            .await;
    }
    let all = api.get("/api/v1/devices/d/shadows").await;
    assert_eq!(all.json(), json!({"items": ["$classic", "a", "b", "c"]}));
    let first = api.get("/api/v1/devices/d/shadows?limit=2").await;
    assert_eq!(first.json()["items"], json!(["$classic", "a"]));
    let uri = first
        .header("link")
        .split(['<', '>'])
        .nth(1)
        .expect("a link")
        .to_owned();
    assert_eq!(api.get(&uri).await.json(), json!({"items": ["b", "c"]}));
    let first = api.get("/api/v1/devices/d/shadows?limit=1").await;
    assert_eq!(first.json()["items"], json!(["$classic"]));
    let uri = first
        .header("link")
        .split(['<', '>'])
        .nth(1)
        .expect("a link")
        .to_owned();
    assert_eq!(api.get(&uri).await.json()["items"], json!(["a"]));
    assert_eq!(
        api.get("/api/v1/devices/nobody/shadows").await.json(),
        json!({"items": []})
    );
}
