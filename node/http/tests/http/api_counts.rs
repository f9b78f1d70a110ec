use serde_json::json;

use crate::support::{Api, JSON};

/// Creates three devices at two sites and one without a site.
async fn fleet() -> Api {
    let api = Api::new().await;
    for (id, patch) in [
        ("a", r#"{"site":"hq","type":"camera"}"#),
        ("b", r#"{"site":"hq"}"#),
        ("c", r#"{"site":"plant","type":"camera"}"#),
        ("d", r#"{"type":"camera"}"#),
    ] {
        api.node.add_device(id, patch).await;
    }
    api
}

#[tokio::test]
async fn devices_are_counted_by_query_and_filters() {
    let api = fleet().await;
    for (query, count) in [("q=*", 4), ("q=site:hq", 2), ("q=*&type=camera&site=hq", 1)] {
        let response = api.get(&format!("/api/v1/devices/count?{query}")).await;
        assert_eq!(response.json(), json!({ "count": count }), "{query}");
    }
    let rejection = api.get("/api/v1/devices/count?q=sit:hq").await;
    let rejection = rejection.assert_problem(400, "invalid-request");
    assert_eq!(rejection["errors"][0]["pointer"], "query:q");
}

#[tokio::test]
async fn value_counts_are_sorted_by_frequency() {
    let api = fleet().await;
    let counts = async |query: &str| api.get(&format!("/api/v1/devices/counts?{query}")).await;
    let unfiltered = counts("by=site").await.json();
    let items = json!([{ "value": "hq", "count": 2 }, { "value": "plant", "count": 1 }]);
    let expected = json!({ "by": "site", "items": items, "others": 0, "without": 1, "count": 4 });
    assert_eq!(unfiltered, expected);
    let limited = counts("by=site&q=type:camera&limit=1").await.json();
    let items = json!([{ "value": "hq", "count": 1 }]);
    let expected = json!({ "by": "site", "items": items, "others": 1, "without": 1, "count": 3 });
    assert_eq!(limited, expected);
    for parameter in ["by=id", "by=sit", "by=tags"] {
        let problem = counts(parameter)
            .await
            .assert_problem(400, "invalid-request");
        assert_eq!(problem["errors"][0]["pointer"], "query:by", "{parameter}");
    }
}

#[tokio::test]
async fn counts_report_unavailable_shards() {
    let api = fleet().await;
    api.node.lose_shard(3);
    for path in ["count?q=*", "counts?by=site"] {
        let response = api.get(&format!("/api/v1/devices/{path}")).await.json();
        assert_eq!(response["missing_shards"], json!([3]), "{path}");
    }
    let unknown = api.get("/api/v1/devices/count?q=site:nowhere").await;
    unknown.assert_problem(503, "no-quorum");
}

#[tokio::test]
async fn a_device_may_be_called_count() {
    let api = fleet().await;
    for name in ["count", "counts"] {
        let path = format!("/api/v1/devices/{name}");
        api.get(&path).await.assert_problem(404, "not-found");
        let created = api.send("PUT", &path, &[JSON], r#"{"type":"desk"}"#).await;
        assert_eq!(created.status, 201, "{created:?}");
        assert_eq!(api.get(&path).await.json()["id"], name);
    }
    assert_eq!(
        api.get("/api/v1/devices/count?q=*").await.json()["count"],
        6
    );
}
