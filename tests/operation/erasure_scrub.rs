//! Removal of erased bytes from the whole data directory.

use std::fs;

use serde_json::json;
use umbel_tests::{Cluster, ClusterOptions, ConfiguredNode, Member, Session, eventually};

use super::{
    backup::{CONFIG, get, send},
    history_erasure::{contains, erase, wait_for_purge},
};

/// Without repetitions, so that compression does not hide them.
const IN_SHADOW: &str = "q7Zk2Xw9Lp4Vb8Rn";
/// The upper seven bytes of a reported number.
const IN_LATEST: &str = "s3Jd6F@";

fn options() -> ClusterOptions {
    ClusterOptions {
        nodes: 1,
        shards: 2,
        extra_config: "[changes]\nkeep = '1s'\n[history]\nscrub_interval = '1s'\n",
        ..ClusterOptions::default()
    }
}

fn canaries(node: &Member) -> [bool; 2] {
    [IN_SHADOW, IN_LATEST].map(|canary| contains(&node.folder().join("data"), canary))
}

fn store_canaries(cluster: &Cluster) {
    let node = cluster.node(0);
    node.update_with_retry("oven", &json!({"owner": IN_SHADOW}));
    node.update_with_retry("oven", &json!({"owner": "nobody"}));
    let mut oven = node.connect(Session::new("oven"));
    let report = json!({"t": f64::from_le_bytes(*b"Hs3Jd6F@")}).to_string();
    oven.publish("umbel/devices/oven/telemetry", &report);

    for node in cluster.running() {
        eventually("the state has both canaries", || {
            let state = node.folder().join("data/state");
            (contains(&state, IN_SHADOW) && contains(&state, IN_LATEST)).then_some(())
        });
    }
}

fn scrubbed(node: &Member) -> Option<()> {
    let status = node.get("/api/v1/devices/oven/history/erasure")?;
    (status["scrubbed"] == true).then_some(())
}

fn scrub_under_writes(mut cluster: Cluster) {
    store_canaries(&cluster);
    let node = cluster.node(0);
    let mut lamp = node.connect(Session::new("lamp"));
    erase(node, "oven");

    let mut version = 0;
    eventually("the erasure is scrubbed", || {
        assert_eq!(
            lamp.publish("umbel/devices/lamp/telemetry", r#"{"t":1}"#),
            0
        );
        let next = node.update_with_retry("lamp", &json!({"after": version}));
        assert!(next > version);
        version = next;
        scrubbed(node)
    });

    for index in cluster.indices() {
        assert_eq!(canaries(cluster.node(index)), [false; 2]);
    }
    for index in cluster.indices() {
        cluster.node_mut(index).kill();
        cluster.node_mut(index).start();
        assert_eq!(cluster.node(index).shadow("lamp")["version"], version);
    }
}

#[test]
#[ignore = "slow"]
fn a_scrub_removes_erased_bytes_from_one_node_under_writes() {
    scrub_under_writes(Cluster::with(options()));
}

#[test]
#[ignore = "slow"]
fn a_scrub_removes_erased_bytes_from_three_nodes_under_writes() {
    scrub_under_writes(Cluster::with(ClusterOptions {
        nodes: 3,
        ..options()
    }));
}

#[test]
#[ignore = "slow"]
fn without_the_scrub_the_status_shows_that_the_bytes_remain() {
    let cluster = Cluster::with(ClusterOptions {
        extra_config: "[changes]\nkeep = '1s'\n[history]\nscrub_interval = '0s'\n",
        ..options()
    });
    store_canaries(&cluster);
    let node = cluster.node(0);
    erase(node, "oven");
    wait_for_purge(node, "oven");
    assert_eq!((scrubbed(node), canaries(node)), (None, [true; 2]));
}

#[test]
#[ignore = "slow"]
fn a_scrub_loses_nothing_and_completes_after_a_crash_at_each_step() {
    let mut cluster = Cluster::with(options());
    store_canaries(&cluster);
    let node = cluster.node_mut(0);
    let version = node.update_with_retry("lamp", &json!({"on": true}));

    let trigger = node.enable_crash_points();
    erase(node, "oven");
    node.kill();

    for point in [
        "log.rewrite.copied",
        "log.rewrite.after",
        "state.rewrite.copied",
        "state.rewrite.switched",
    ] {
        fs::write(&trigger, point).unwrap();
        node.spawn();
        node.wait_for_exit();
        assert!(!trigger.exists(), "{point}: {}", node.log());
    }

    node.start();
    eventually("the erasure is scrubbed", || scrubbed(node));
    assert_eq!(canaries(node), [false; 2]);
    assert_eq!(node.shadow("lamp")["version"], version);
}

#[test]
#[ignore = "slow"]
fn a_scrub_removes_shadow_values_from_the_audit_log_of_a_standalone_node() {
    let config = format!("{}{CONFIG}", options().extra_config);
    let node = ConfiguredNode::start(&config, |_| {});
    for owner in [IN_SHADOW, "nobody"] {
        send(
            &node,
            "PUT",
            "devices/oven/shadows/home",
            &json!({"desired": {"owner": owner}}),
        );
    }

    let erasure = node.http("DELETE", "/api/v1/devices/oven/history", &[], b"");
    assert!(erasure.status < 300, "{}", erasure.text());
    eventually("the erasure is scrubbed", || {
        (get(&node, "devices/oven/history/erasure")["scrubbed"] == true).then_some(())
    });
    assert!(!contains(&node.folder().join("data"), IN_SHADOW));
}
