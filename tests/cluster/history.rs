//! History is stored on the node that owned a device at the time, and any node can merge it.

use serde_json::{Value, json};
use umbel_tests::{ClickHouseServer, Cluster, ClusterOptions, Member, Session, eventually};

use crate::operation::history_erasure::{contains, erase, wait_for_purge};

/// Waits until the history of `t` has these values and these missing nodes.
fn wait_for_history(node: &Member, device: &str, values: &[f64], missing: &[u64]) {
    eventually(format!("{values:?} without nodes {missing:?}"), || {
        let series = node.get(&format!("/api/v1/devices/{device}/history?metric=t"))?;
        let points = series["points"].as_array()?.iter();
        let actual: Vec<_> = points.filter_map(|point| point["value"].as_f64()).collect();
        (actual == values && series["missing_nodes"] == json!(missing)).then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn history_is_complete_after_a_shard_transfer_and_marked_partial_while_a_node_is_down() {
    let mut cluster = Cluster::start();
    let (first, second, observer) = (0, 1, 2);
    let device = cluster.name_owned_by(first, "oven");
    let topic = format!("umbel/devices/{device}/telemetry");
    let node = cluster.node(observer);
    let mut session = node.connect(Session::new(&device));
    session.publish(&topic, r#"{"t":20}"#);
    session.publish(&topic, r#"{"t":23}"#);
    wait_for_history(node, &device, &[20.0, 23.0], &[]);

    let (server, shard) = (node.server(), cluster.shard_of(&device).to_string());
    let new_owner = cluster.id(second).to_string();
    eventually("the shard has moved", || {
        node.umbel(&["ctl", "--server", &server, "transfer", &shard, &new_owner]);
        (cluster.owner_of(&device) == second).then_some(())
    });
    session.publish(&topic, r#"{"t":26}"#);
    for node in cluster.running() {
        wait_for_history(node, &device, &[20.0, 23.0, 26.0], &[]);
    }
    // A single bucket, regardless of the current time.
    let fleet = node.get("/api/v1/history?metric=t&q=*&step=200y").unwrap();
    let aggregates = ["avg", "min", "max", "count"].map(|name| fleet["points"][0][name].as_f64());
    assert_eq!(aggregates, [23.0, 20.0, 26.0, 3.0].map(Some));
    session.disconnect();
    let states = |node: &Member| -> Option<Value> {
        let timeline = node.get(&format!("/api/v1/devices/{device}/timeline"))?;
        let entries = timeline["items"].as_array()?.iter();
        Some(
            entries
                .map(|entry| entry["details"]["state"].clone())
                .collect(),
        )
    };
    let expected_states = json!(["offline", "online"]);
    eventually("the timeline has entries from both owners", || {
        (states(node)? == expected_states).then_some(())
    });

    let down_id = cluster.id(first);
    cluster.node_mut(first).kill();
    let node = cluster.node(observer);
    wait_for_history(node, &device, &[26.0], &[down_id]);
    let export = node.umbel(&[
        "ctl", "--server", &server, "history", &device, "--export", "ndjson",
    ]);
    assert_eq!(export.code, Some(1), "{export:?}");
    let last: Value = serde_json::from_str(export.out.lines().nth(1).unwrap()).unwrap();
    assert_eq!(last["missing_nodes"], json!([down_id]));

    cluster.node_mut(first).start();
    wait_for_history(cluster.node(observer), &device, &[20.0, 23.0, 26.0], &[]);
    assert_eq!(states(cluster.node(observer)), Some(expected_states));
}

#[test]
#[ignore = "slow, system: needs chdb"]
fn with_clickhouse_a_node_is_missing_only_while_it_has_a_spool() {
    let server = ClickHouseServer::start();
    let mut cluster = Cluster::with(ClusterOptions {
        extra_config: server.config().leak(),
        ..ClusterOptions::default()
    });
    let device = cluster.name_owned_by(0, "oven");
    let topic = format!("umbel/devices/{device}/telemetry");
    let mut session = cluster.node(2).connect(Session::new(&device));
    assert_eq!(session.publish(&topic, r#"{"t":20}"#), 0);
    wait_for_history(cluster.node(2), &device, &[20.0], &[]);

    cluster.node_mut(0).kill();
    cluster.node(0).wipe();
    wait_for_history(cluster.node(2), &device, &[20.0], &[]);

    server.fault("read_only");
    assert_eq!(session.publish(&topic, r#"{"t":23}"#), 0);
    let owner = cluster.id(cluster.owner_of(&device));
    wait_for_history(cluster.node(2), &device, &[20.0], &[owner]);
    server.fault("none");
    wait_for_history(cluster.node(2), &device, &[20.0, 23.0], &[]);
}

#[test]
#[ignore = "slow"]
fn a_node_that_was_down_during_an_erasure_hides_and_purges_the_data() {
    let mut cluster = Cluster::start();
    let device = cluster.name_owned_by(0, "oven");
    super::removal::report(cluster.node(0), &device, 20, 1);
    cluster.node_mut(0).kill();
    // Only the first erasure is purged without a pause, so this test must not retry it.
    let node = cluster.node(1);
    eventually("all shards have owners", || {
        node.get(&format!("/api/v1/devices/{device}"))?;
        let status = node.http(
            "GET",
            &format!("/api/v1/devices/{device}/history/erasure"),
            &[],
            b"",
        );
        (status.ok()?.status == 404).then_some(())
    });
    erase(node, &device);
    let files = cluster.node(0).folder().join("data/history/samples");
    assert!(contains(&files, &device));

    cluster.node_mut(0).start();
    wait_for_history(cluster.node(0), &device, &[], &[]);
    wait_for_purge(cluster.node(1), &device);
    assert!(!contains(&files, &device));
}
