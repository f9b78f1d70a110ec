//! Deleting resources that are in use, over HTTP.

use serde_json::json;

use crate::support::{Api, JSON};

#[tokio::test]
async fn a_refused_deletion_lists_the_dependents_and_force_overrides_it() {
    let api = Api::new();
    api.memory.add_device("cam", r#"{"site":"hq"}"#);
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
                refused.is_problem(409, "conflict")["dependents"],
                dependents
            );
        }
        let forced = api
            .send("DELETE", &format!("{path}?force=true"), &[], "")
            .await;
        assert_eq!((forced.status, api.get(&path).await.status), (204, 404));
    }
}
