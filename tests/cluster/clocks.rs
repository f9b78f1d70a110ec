//! Clock skew between nodes.

use std::time::Duration;

use serde_json::Value;
use umbel_tests::{Cluster, Member, Session, eventually};

const HOUR: i64 = 3_600;

/// The nodes whose clocks are wrong, as a node sees it.
fn skewed_nodes(node: &Member) -> Option<Vec<u64>> {
    let nodes = node.get("/api/v1/cluster/nodes")?;
    let is_wrong = |node: &&Value| node["why"].to_string().contains("its clock is");
    let wrong = nodes["items"].as_array()?.iter().filter(is_wrong);
    wrong.map(|node| node["id"].as_u64()).collect()
}

/// Checks that messages with a ten-minute expiry arrive between all nodes, and that a recently
/// disconnected session still exists.
fn assert_no_early_expiry(cluster: &Cluster, skewed: usize) {
    let connect = |n: usize| {
        cluster
            .node(n)
            .connect(Session::new(&format!("reader-{n}")))
    };
    let mut readers: Vec<Session> = cluster.indices().map(connect).collect();
    for reader in &mut readers {
        assert_eq!(reader.subscribe("news", 1), 1);
    }

    let expiry = ["-D", "publish", "message-expiry-interval", "600"];
    let news = ["-V", "mqttv5", "-t", "news", "-q", "1", "-m"];
    let mut payloads = Vec::new();
    for n in cluster.indices() {
        payloads.push(format!("from {n}"));
        let arguments = [&expiry[..], &news, &[&payloads[n]]].concat();
        let published = cluster.node(n).mosquitto_pub(&arguments);
        assert_eq!(published.code, Some(0), "{}", published.error);
    }

    for (n, reader) in readers.iter_mut().enumerate() {
        let next = |_| reader.message(Duration::from_secs(10));
        let received = cluster.indices().map_while(next).map(|news| news.payload);
        let mut received: Vec<String> = received.collect();
        received.sort_unstable();
        assert_eq!(received, payloads, "messages received on node {n}");
    }

    let name = cluster.name_owned_by(cluster.other_indices(skewed)[0], "away");
    let node = cluster.node(cluster.other_indices(skewed)[0]);
    node.connect(Session::new(&name).durable(600)).disconnect();
    let (server, shard) = (node.server(), cluster.shard_of(&name).to_string());
    let new_owner = cluster.id(skewed).to_string();
    eventually("the skewed node owns the session", || {
        node.umbel(&["ctl", "--server", &server, "transfer", &shard, &new_owner]);
        (cluster.owner_of(&name) == skewed).then_some(())
    });

    let resumed = node.connect(Session::new(&name).durable(600));
    assert!(resumed.was_present, "the session is gone");
}

/// F21: expiry follows the majority of clocks, and the skew is reported to explain other wrong
/// timestamps.
#[test]
#[ignore = "slow, system: needs Mosquitto"]
fn f21_clock_skew_expires_nothing_early_and_is_reported_until_corrected() {
    let mut cluster = Cluster::start();
    let clock = cluster.node_mut(2).fake_clock();
    cluster.node_mut(2).kill();
    cluster.node_mut(2).start();
    cluster.wait_until_stable();
    let odd = cluster.id(2);
    for (seconds, expected) in [(HOUR, vec![odd]), (0, vec![])] {
        clock.set(seconds).unwrap();
        if seconds > 0 {
            assert_no_early_expiry(&cluster, 2);
        }
        for n in cluster.indices() {
            let node = cluster.node(n);
            eventually(format!("node {n} says that {expected:?} are wrong"), || {
                let offset = node.metric("umbel_cluster_clock_offset_seconds", "").abs();
                let is_offset_reported = (offset > 1.0) == (seconds > 0);
                (is_offset_reported && skewed_nodes(node)? == expected).then_some(())
            });
            let ready = node.http("GET", "/readyz?verbose", &[], b"").unwrap();
            assert_eq!(ready.status, 200, "{}", ready.text());
            let says_so = ready.text().contains("writes wrong times");
            assert_eq!(says_so, seconds > 0, "{}", ready.text());
        }
    }
    let log = cluster.node(0).log();
    assert!(log.contains("the clocks of two nodes differ"), "{log}");
    assert!(log.contains("the clocks of two nodes agree again"), "{log}");
}
