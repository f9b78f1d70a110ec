//! Deleting resources that are in use, over HTTP.

use serde_json::json;

use crate::support::{Api, JSON};

#[tokio::test]
async fn a_refused_deletion_lists_the_dependents_and_force_overrides_it() {
    let api = Api::new().await;
    api.node.add_device("cam", r#"{"site":"hq"}"#).await;
    for (path, spec) in [
        ("sites/hq", json!({})),
        ("groups/inside", json!({"query": "site:hq"})),
        (
            "alert-rules/outside",
            json!({"type": "offline", "devices": "NOT group:inside"}),
        ),
    ] {
        let body = json!({ "spec": spec }).to_string();
        let made = api
            .send("PUT", &format!("/api/v1/{path}"), &[JSON], &body)
            .await;
        assert_eq!(made.status, 201, "{made:?}");
    }
    for (path, dependents) in [
        (
            "sites/hq",
            json!([{"kind": "group", "name": "inside"}, {"kind": "device", "name": "cam"}]),
        ),
        (
            "groups/inside",
            json!([{"kind": "alert-rule", "name": "outside"}]),
        ),
    ] {
        let path = format!("/api/v1/{path}");
        for query in ["", "?dry_run=true", "?force=false"] {
            let refused = api.send("DELETE", &format!("{path}{query}"), &[], "").await;
            assert_eq!(
                refused.assert_problem(409, "conflict")["dependents"],
                dependents
            );
        }
        let forced = api
            .send("DELETE", &format!("{path}?force=true"), &[], "")
            .await;
        assert_eq!((forced.status, api.get(&path).await.status), (204, 404));
    }
}

#[tokio::test]
async fn the_members_of_a_group_are_dependents_if_it_gives_them_policies() {
    let api = Api::new().await;
    api.node
        .add_device("cam", r#"{"groups":["hall","room","plain"]}"#)
        .await;
    api.node.add_device("lamp", r#"{"groups":["EMPTY"]}"#).await;
    for (group, spec) in [
        ("hall", json!({"policies": ["device"]})),
        ("room", json!({"parent": "hall"})),
        ("empty", json!({"policies": ["device"]})),
        ("plain", json!({})),
    ] {
        let (path, body) = (
            format!("/api/v1/groups/{group}"),
            json!({ "spec": spec }).to_string(),
        );
        let made = api.send("PUT", &path, &[JSON], &body).await;
        assert_eq!(made.status, 201, "{made:?}");
    }
    for group in ["room", "hall"] {
        let path = format!("/api/v1/groups/{group}");
        let refused = api.send("DELETE", &path, &[], "").await;
        assert_eq!(
            refused.assert_problem(409, "conflict")["dependents"],
            json!([{"kind": "device", "name": "cam"}])
        );
        let forced = api
            .send("DELETE", &format!("{path}?force=true"), &[], "")
            .await;
        assert_eq!(forced.status, 204);
    }
    for path in ["/api/v1/groups/empty", "/api/v1/groups/plain"] {
        assert_eq!(
            api.send("DELETE", path, &[], "").await.status,
            204,
            "{path}"
        );
    }
}
