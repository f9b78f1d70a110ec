//! Clusters with long round trips between their nodes.

use std::{
    fs,
    time::{Duration, Instant},
};

use serde_json::json;
use umbel_tests::{Cluster, ClusterOptions, DelayProxy, Session, TEST_TIMEOUT};

const SLOW_NETWORK: &str = "round_trip_max = \"1s\"";
const ROUND_TRIP: Duration = Duration::from_millis(600);

/// Starts three nodes that reach each other through proxies.
fn behind_proxies() -> (Cluster, [DelayProxy; 3]) {
    let mut cluster = Cluster::without_nodes(ClusterOptions {
        shards: 3,
        extra_config: SLOW_NETWORK,
        ..ClusterOptions::default()
    });
    let proxies = std::array::from_fn(|_| {
        let n = cluster.prepare();
        let node = cluster.node(n);
        let proxy = DelayProxy::start(node.link().parse().unwrap());
        let (config, address) = (node.config(), proxy.address());
        let text = fs::read_to_string(&config).unwrap();
        fs::write(&config, format!("{text}advertise = \"{address}\"\n")).unwrap();
        if n == 0 {
            let output = node.umbel(&["cluster", "init", "--config", &config]);
            assert_eq!(output.code, Some(0), "{}", output.error);
        } else {
            cluster.join(n, &cluster.token());
        }
        cluster.node_mut(n).start();
        proxy
    });
    cluster.wait_until_stable();
    (cluster, proxies)
}

#[test]
#[ignore = "slow"]
fn a_cluster_with_long_round_trips_writes_delivers_and_fails_over() {
    let (mut cluster, proxies) = behind_proxies();
    let device = cluster.name_owned_by(2, "far");
    for proxy in &proxies {
        proxy.set_round_trip(ROUND_TRIP);
    }
    let started_at = Instant::now();
    let version = cluster
        .node(0)
        .update_with_retry(&device, &json!({ "n": 1 }));
    assert!(
        started_at.elapsed() >= ROUND_TRIP * 2,
        "a link avoids its proxy"
    );

    let mut subscriber = cluster.node(0).connect(Session::new(&device).durable(600));
    assert_eq!(subscriber.subscribe("news", 1), 1);
    let mut publisher = cluster.node(1).connect(Session::new("publisher"));
    assert_eq!(publisher.publish("news", "hello"), 0);
    assert!(subscriber.message(TEST_TIMEOUT).is_some());

    cluster.node_mut(2).kill();
    let next_version = cluster
        .node(0)
        .update_with_retry(&device, &json!({ "n": 2 }));
    assert!(next_version > version);
}

#[test]
#[ignore = "slow"]
fn g2_a_node_that_restarts_with_shorter_timeouts_waits_for_earlier_leases() {
    let mut cluster = Cluster::with(ClusterOptions {
        nodes: 1,
        shards: 1,
        extra_config: SLOW_NETWORK,
        ..ClusterOptions::default()
    });
    let node = cluster.node_mut(0);
    node.kill();
    let text = fs::read_to_string(node.config()).unwrap();
    fs::write(node.config(), text.replace(SLOW_NETWORK, "")).unwrap();
    let started_at = Instant::now();
    node.start();
    assert!(started_at.elapsed() >= Duration::from_millis(4_500 - 900));
    assert!(node.log().contains("waiting for earlier leases"));
}
