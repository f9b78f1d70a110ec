//! The ID of a request and the quota of its caller reach the shard owner.

use serde_json::Value;
use umbel_tests::{Cluster, ClusterOptions, Member, Session, eventually};

/// Waits for a log event whose RPC span has `field` set to `value`, and returns that span.
fn rpc_span(node: &Member, message: &str, field: &str, value: &str) -> Value {
    eventually(format!("`{message}` with {field} {value}"), || {
        node.log()
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok())
            .filter(|event| event["message"] == message)
            .filter_map(|event| event["spans"].as_array().cloned())
            .flatten()
            .find(|span| span["name"] == "rpc" && span[field] == value)
    })
}

#[test]
fn the_owner_logs_the_request_id_and_applies_the_quota_of_the_caller() {
    let cluster = Cluster::with(ClusterOptions {
        nodes: 2,
        extra_config: "[log]\nlevel = \"info,umbel::request=debug\"\n\
               [quotas]\nnamed_shadows_per_device = 1\ntrusted_clients = [\"backend\"]\n\
               trusted_callers = [\"local\"]\n",
        ..ClusterOptions::default()
    });
    let device = cluster.name_owned_by(0, "lamp");
    let owner = cluster.node(0);
    let gateway = cluster.node(1);
    let path = |shadow: &str| format!("/api/v1/devices/{device}/shadows/{shadow}");

    let mut app = gateway.connect(Session::new("backend"));
    for shadow in ["a", "b"] {
        app.publish(
            &format!("$aws/things/{device}/shadow/name/{shadow}/update"),
            r#"{"state":{"reported":{"on":true}}}"#,
        );
        assert!(gateway.get(&path(shadow)).is_some());
    }
    let forwarded = rpc_span(gateway, "forwarding the request", "device", &device);
    let call = forwarded["call"].as_str().unwrap();
    assert_eq!(forwarded["request"], Value::Null);
    assert_eq!(
        rpc_span(owner, "command completed", "call", call),
        forwarded
    );

    let headers = [
        ("content-type", "application/merge-patch+json"),
        ("x-request-id", "order-17"),
    ];
    let response = gateway
        .http(
            "PATCH",
            &path("c"),
            &headers,
            br#"{"reported":{"on":true}}"#,
        )
        .unwrap();
    assert!(response.status < 300, "{}", response.text());
    rpc_span(gateway, "forwarding the request", "request", "order-17");
    rpc_span(owner, "command completed", "request", "order-17");
}
