use serde_json::json;

use crate::support::{Api, JSON};

/// Three devices at two sites, and one nowhere.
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
        let answer = api.get(&format!("/api/v1/devices/count?{query}")).await;
        assert_eq!(answer.json(), json!({ "count": count }), "{query}");
    }
    let wrong = api.get("/api/v1/devices/count?q=sit:hq").await;
    let wrong = wrong.is_problem(400, "invalid-request");
    assert_eq!(wrong["errors"][0]["pointer"], "query:q");
}

#[tokio::test]
async fn values_are_counted_those_first_that_most_have() {
    let api = fleet().await;
    let counts = async |query: &str| api.get(&format!("/api/v1/devices/counts?{query}")).await;
    let all = counts("by=site").await.json();
    let items = json!([{ "value": "hq", "count": 2 }, { "value": "plant", "count": 1 }]);
    let expected = json!({ "by": "site", "items": items, "others": 0, "without": 1, "count": 4 });
    assert_eq!(all, expected);
    let one = counts("by=site&q=type:camera&limit=1").await.json();
    let items = json!([{ "value": "hq", "count": 1 }]);
    let expected = json!({ "by": "site", "items": items, "others": 1, "without": 1, "count": 3 });
    assert_eq!(one, expected);
    for by in ["by=id", "by=sit", "by=tags"] {
        let wrong = counts(by).await.is_problem(400, "invalid-request");
        assert_eq!(wrong["errors"][0]["pointer"], "query:by", "{by}");
    }
}

#[tokio::test]
async fn what_could_not_be_counted_is_named() {
    let api = fleet().await;
    api.node.lose_shard(3);
    for path in ["count?q=*", "counts?by=site"] {
        let answer = api.get(&format!("/api/v1/devices/{path}")).await.json();
        assert_eq!(answer["missing_shards"], json!([3]), "{path}");
    }
    let unknown = api.get("/api/v1/devices/count?q=site:nowhere").await;
    unknown.is_problem(503, "no-quorum");
}

#[tokio::test]
async fn a_device_may_be_called_count() {
    let api = fleet().await;
    for name in ["count", "counts"] {
        let path = format!("/api/v1/devices/{name}");
        api.get(&path).await.is_problem(404, "not-found");
        let made = api.send("PUT", &path, &[JSON], r#"{"type":"desk"}"#).await;
        assert_eq!(made.status, 201, "{made:?}");
        assert_eq!(api.get(&path).await.json()["id"], name);
    }
    assert_eq!(
        api.get("/api/v1/devices/count?q=*").await.json()["count"],
        6
    );
}
