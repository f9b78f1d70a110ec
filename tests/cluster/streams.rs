//! Reports reach the owner of their device through any node, also while that owner dies.

use serde_json::json;
use umbel_tests::{Cluster, Session, TEST_TIMEOUT, eventually};

const JSON: [(&str, &str); 1] = [("content-type", "application/json")];

#[test]
fn reports_reach_the_next_owner_and_basic_ingest_no_subscriber() {
    let cluster = Cluster::start();
    let (owner, gateway, observer) = (0, cluster.node(1), cluster.node(2));
    let (device, owner_id) = (cluster.name_owned_by(owner, "sensor"), cluster.id(owner));
    let spec = json!({"spec": {"basic_ingest": true, "topics": ["plant/{device}"]}}).to_string();
    let created = gateway.http("PUT", "/api/v1/streams/climate", &JSON, spec.as_bytes());
    assert_eq!(created.unwrap().status, 201);
    let wait_for_value = |value: f64| {
        eventually("any node has the value", || {
            let latest = observer.get(&format!("/api/v1/devices/{device}/metrics"))?;
            (latest["metrics"]["t"]["value"] == value).then_some(())
        });
    };

    let mut publisher = gateway.connect(Session::new(&cluster.name_owned_by(1, "app")));
    let mut listener = gateway.connect(Session::new(&cluster.name_owned_by(1, "listener")));
    for filter in ["$aws/rules/#", "plant/#"] {
        assert_eq!(listener.subscribe(filter, 1), 1);
    }
    let (plain, ingest) = (
        format!("plant/{device}"),
        format!("$aws/rules/climate/plant/{device}"),
    );
    assert_eq!(publisher.publish(&ingest, r#"{"t":1}"#), 0);
    wait_for_value(1.0);
    assert_eq!(publisher.publish(&plain, r#"{"t":2}"#), 0);
    wait_for_value(2.0);
    assert_eq!(listener.message(TEST_TIMEOUT).unwrap().topic, plain);

    cluster.node(owner).send_sigkill();
    assert_eq!(
        publisher.publish(&ingest, r#"{"t":3}"#),
        0,
        "the acknowledgment waits for the next owner"
    );
    wait_for_value(3.0);
    let statuses = observer.get("/api/v1/stream-status").unwrap();
    assert_eq!(statuses["items"][0]["name"], "climate");
    assert_eq!(statuses["items"][0]["reports"], 3);
    assert_eq!(statuses["missing_nodes"], json!([owner_id]));
}
