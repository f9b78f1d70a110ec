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
        let created = api
            .send("PUT", &format!("/api/v1/{path}"), &[JSON], &body)
            .await;
        assert_eq!(created.status, 201, "{created:?}");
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
        let created = api.send("PUT", &path, &[JSON], &body).await;
        assert_eq!(created.status, 201, "{created:?}");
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

#[tokio::test]
async fn devices_prevent_the_deletion_of_a_site_or_type_only_if_a_query_would_widen() {
    let api = Api::new().await;
    api.node
        .add_device("cam", r#"{"site":"hq","type":"camera"}"#)
        .await;
    let area = "polygon:13,52,13,53,14,53,14,52";
    let permissions = json!([{"kinds": ["devices"], "verbs": ["read"]}]);
    for (path, spec) in [
        ("sites/hq", json!({"gps": {"lat": 52.5, "lng": 13.4}})),
        ("types/camera", json!({})),
        ("groups/city", json!({"query": area})),
        ("groups/country", json!({"query": format!("NOT {area}")})),
        (
            "roles/inside",
            json!({"rights": permissions, "devices": area}),
        ),
        (
            "roles/outside",
            json!({"rights": permissions, "devices": "NOT group:city"}),
        ),
    ] {
        let body = json!({ "spec": spec }).to_string();
        let created = api
            .send("PUT", &format!("/api/v1/{path}"), &[JSON], &body)
            .await;
        assert_eq!(created.status, 201, "{created:?}");
    }

    let rejected = api.send("DELETE", "/api/v1/sites/hq", &[], "").await;
    assert_eq!(
        rejected.assert_problem(409, "conflict")["dependents"],
        json!([{"kind": "group", "name": "country"}, {"kind": "role", "name": "outside"}, {"kind": "device", "name": "cam"}])
    );
    for path in [
        "types/camera",
        "roles/outside",
        "groups/country",
        "sites/hq",
    ] {
        let deleted = api
            .send("DELETE", &format!("/api/v1/{path}"), &[], "")
            .await;
        assert_eq!(deleted.status, 204, "{deleted:?}");
    }
}
