//! The cluster routes, against a scripted control plane.

use futures_util::TryStreamExt as _;
use umbel_core::ids::NodeId;
use umbel_services::cluster::OperatorError;

use crate::support::{Api, JSON, call_streaming};

#[tokio::test]
async fn unhealthy_nodes_and_shards_are_listed_first() {
    let api = Api::new().await;
    // Node 2 is down, node 3 is connected but silent, and shard 2 has no replica.
    let me = api.node.cluster.map.lock().nodes[&NodeId(1)].clone();
    api.node
        .cluster
        .map
        .lock()
        .nodes
        .extend([2, 3].map(|id| (NodeId(id), me.clone())));
    api.node.cluster.connect(NodeId(3));
    let ids = |body: serde_json::Value| -> Vec<u64> {
        let items = body["items"].as_array().expect("a list").clone();
        items
            .iter()
            .map(|item| item["id"].as_u64().expect("a number"))
            .collect()
    };
    let nodes = api.get("/api/v1/cluster/nodes").await.json();
    assert_eq!(nodes["items"][0]["state"], "down");
    assert_eq!(ids(nodes), [2, 3, 1]);
    let balance = api.get("/api/v1/cluster/connections").await.json();
    assert_eq!(balance["missing_nodes"], serde_json::json!([2, 3]));
    let shards = api.get("/api/v1/cluster/shards").await.json();
    assert_eq!(shards["items"][0]["state"], "no-quorum");
    assert_eq!(ids(shards), [2, 0, 1]);
    assert_eq!(api.get("/api/v1/cluster").await.json()["me"], 1);
}

#[tokio::test]
async fn cluster_changes_require_json() {
    let api = Api::new().await;
    for (path, body, status, expected) in [
        ("nodes/2/drain", "{}", 204, "draining 2 true"),
        ("nodes/2/undrain", "{}", 204, "draining 2 false"),
        ("nodes/3/remove", "{\"force\":true}", 204, "remove 3 true"),
        ("nodes/3/remove", "{}", 204, "remove 3 false"),
        ("shards/5/transfer", "{\"to\":2}", 204, "transfer 5 2"),
        ("tokens", "{\"ttl_seconds\":60}", 201, "token 60"),
        ("tokens", "{}", 201, "token 3600"),
        ("gossip-key/rotate", "{}", 204, "rotate"),
        (
            "replicas",
            "{\"replicas\":5}",
            204,
            "SetReplicas { count: 5 }",
        ),
        ("replace-after", "{\"seconds\":60}", 204, "replace Some(60)"),
        ("replace-after", "{\"seconds\":null}", 204, "replace None"),
    ] {
        let path = format!("/api/v1/cluster/{path}");
        // A cross-site form could send this content type.
        let form_headers = [("content-type", "text/plain")];
        assert_eq!(
            api.send("POST", &path, &form_headers, body).await.status,
            415
        );
        let response = api.send("POST", &path, &[JSON], body).await;
        assert_eq!(response.status, status, "{path}");
        let last = api.node.cluster.requests.lock().pop();
        assert_eq!(last.as_deref(), Some(expected), "{path}");
    }

    let invalid = [
        ("shards/5/transfer", "{}"),
        ("nodes/x/drain", "{}"),
        ("tokens", "{\"ttl_seconds\":0}"),
        ("nodes/3/remove", "{\"farce\":true}"),
        ("replace-after", "{\"seconds\":29}"),
        ("replace-after", "{}"),
        ("replicas", "{\"replicas\":4}"),
        ("repair", "{\"lost_nodes\":[]}"),
        ("connections/rebalance", "{\"rate\":0}"),
        ("connections/rebalance", "{\"rate\":10001}"),
    ];
    for (path, body) in invalid {
        let path = format!("/api/v1/cluster/{path}");
        assert_eq!(
            api.send("POST", &path, &[JSON], body).await.status,
            400,
            "{path}"
        );
    }
    assert!(api.node.cluster.requests.lock().is_empty());
}

#[tokio::test]
async fn cluster_errors_map_to_status_and_retry_after() {
    let api = Api::new().await;
    for (error, status, slug) in [
        (
            OperatorError::NoQuorum("2 of 3".to_owned()),
            503,
            "no-quorum",
        ),
        (
            OperatorError::Conflict("it owns shards".to_owned()),
            409,
            "conflict",
        ),
        (
            OperatorError::NotFound("no node 9".to_owned()),
            404,
            "not-found",
        ),
    ] {
        *api.node.cluster.denied.lock() = Some(error);
        let path = "/api/v1/cluster/nodes/9/remove";
        let response = api.send("POST", path, &[JSON], "{}").await;
        response.assert_problem(status, slug);
        assert_eq!(response.headers.contains_key("retry-after"), status == 503);
    }
}

#[tokio::test]
async fn backup_is_streamed() {
    let api = Api::new().await;
    let response = call_streaming(&api.router, "GET", "/api/v1/cluster/backup", &[], "").await;
    assert_eq!(response.status(), 200);
    assert_eq!(
        response.headers()["content-type"],
        "application/octet-stream"
    );
    let chunks: Vec<_> = response
        .into_body()
        .into_data_stream()
        .try_collect()
        .await
        .expect("a complete backup");
    assert!(chunks.len() > 1, "{chunks:?}");
}
