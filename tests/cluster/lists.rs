//! Enrollment lists survive the failure of their shard owner.

use serde_json::json;
use umbel_tests::{Cluster, Member, eventually};

fn write(node: &Member, method: &str, path: &str, body: &str) {
    let json = [("content-type", "application/json")];
    eventually(path, || {
        let response = node.http(method, &format!("/api/v1/{path}"), &json, body.as_bytes());
        (response.ok()?.status < 300).then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn list_sync_continues_after_the_owner_is_killed() {
    let mut cluster = Cluster::start();
    let owner = cluster.owner_of("hq");
    let others = cluster.other_indices(owner);
    let (node, list) = (cluster.node(others[0]), "sites/hq/enrollments?list=badges");
    write(node, "PUT", "devices/door", r#"{"site":"hq"}"#);
    write(
        node,
        "POST",
        list,
        r#"{"additions":[{"user_id":"a"},{"user_id":"b"}]}"#,
    );
    eventually("the device has version 2", || {
        node.get("/api/v1/enrollments/sync?list=badges&device_id=door")
    });
    write(node, "POST", list, r#"{"removals":["a"]}"#);
    cluster.node_mut(owner).kill();
    let node = cluster.node(others[1]);
    write(node, "POST", list, r#"{"additions":[{"user_id":"c"}]}"#);
    let response = eventually("the device is answered", || {
        node.get("/api/v1/enrollments/sync?list=badges&device_id=door&since_version=2")
    });
    assert_eq!(
        ["sync_version", "total_enrolled", "additions", "removals"]
            .map(|name| response[name].clone()),
        [json!(4), json!(2), json!([{"user_id": "c"}]), json!(["a"])]
    );
}
